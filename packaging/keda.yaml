# Temporary agents that KEDA 2.18 or later starts while work waits, and that end when they are idle.
# It adds to kubernetes.yaml. `fleetune docs slurm-and-kubernetes#autoscale-with-keda` says how to create the secrets.
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: fleetune-demand
spec:
  secretTargetRef:
    - {parameter: token, name: fleetune-demand, key: token}
    - {parameter: ca, name: fleetune-demand, key: ca}
    # KEDA's mode `tls`, which takes the CA, insists on a client certificate. Any self-signed one
    # will do: the coordinator asks only for those of the fleet, so it is never sent.
    - {parameter: cert, name: fleetune-demand, key: cert}
    - {parameter: key, name: fleetune-demand, key: key}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledJob
metadata:
  name: fleetune-temporary
spec:
  maxReplicaCount: 4
  # Longer than an agent needs from its start to its first job, or KEDA starts another one for that job.
  pollingInterval: 60
  # `gpus` leaves out work that has a GPU. The default strategy would subtract the running agents
  # again; this one subtracts only pods that have not started.
  scalingStrategy: {strategy: accurate}
  # A change of this file does not end running agents.
  rollout: {strategy: gradual}
  successfulJobsHistoryLimit: 3
  failedJobsHistoryLimit: 3
  triggers:
    - type: metrics-api
      metadata:
        # Replace `default` by the namespace. `vram` is the memory of the smallest GPU that a pod can get,
        # and `host_memory` is the limit below.
        url: https://fleetune-coordinator.default.svc:7070/api/demand?vram=24GiB&host_memory=32GiB
        valueLocation: gpus
        targetValue: "1"
        authMode: bearer,tls
      authenticationRef: {name: fleetune-demand}
  jobTargetRef:
    # A retry would take another use of the token, also without work. KEDA starts a pod if work waits.
    backoffLimit: 0
    template:
      spec:
        restartPolicy: Never
        automountServiceAccountToken: false
        # Many clusters keep other pods off GPU nodes with this taint.
        tolerations: [{key: nvidia.com/gpu, operator: Exists}]
        # A running job writes a checkpoint before the agent ends.
        terminationGracePeriodSeconds: 90
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          fsGroup: 65532
          seccompProfile: {type: RuntimeDefault}
        containers:
          - name: agent
            image: fleetune:latest
            # The default cache, half of the node's free disk, could exceed `ephemeral-storage`.
            args: [agent, --join, "fleetune-coordinator:7070", --name, $(POD), --exit-after-idle, 5m, --cache-size, 50GiB]
            env:
              - {name: HOME, value: /data}
              - name: POD
                valueFrom:
                  fieldRef: {fieldPath: metadata.name}
              # Each pod is a new agent, and takes one use of the token.
              - name: FLEETUNE_JOIN_TOKEN
                valueFrom:
                  secretKeyRef: {name: fleetune-join-temporary, key: token}
            resources:
              requests: {cpu: 4, memory: 32Gi, ephemeral-storage: 100Gi}
              limits: {cpu: 4, memory: 32Gi, ephemeral-storage: 100Gi, nvidia.com/gpu: 1}
            securityContext:
              allowPrivilegeEscalation: false
              capabilities: {drop: [ALL]}
              readOnlyRootFilesystem: true
            volumeMounts: [{name: data, mountPath: /data}, {name: tmp, mountPath: /tmp}]
        volumes: [{name: data, emptyDir: {}}, {name: tmp, emptyDir: {}}]
