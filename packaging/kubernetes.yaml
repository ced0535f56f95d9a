# A coordinator, and agents with one NVIDIA GPU each, for a namespace with Pod Security `restricted`
# and a quota. `fleetune docs slurm-and-kubernetes#kubernetes` says how to create the agents' token.
apiVersion: v1
kind: Service
metadata:
  name: fleetune-coordinator
spec:
  selector: {app: fleetune-coordinator}
  ports: [{port: 7070}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: fleetune-coordinator
spec:
  serviceName: fleetune-coordinator
  # A second replica would be a second fleet.
  replicas: 1
  selector:
    matchLabels: {app: fleetune-coordinator}
  template:
    metadata:
      labels: {app: fleetune-coordinator}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Otherwise each start changes the mode of every stored file.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: coordinator
          image: fleetune:latest
          # Programs in other namespaces, such as KEDA, need the full name in the certificate.
          args: [coordinator, --listen, "0.0.0.0:7070", --keep-pruned, 7d, --tls-name, "fleetune-coordinator.$(NAMESPACE).svc"]
          env:
            - {name: HOME, value: /data}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            # The image asks for all GPUs of the node.
            - {name: NVIDIA_VISIBLE_DEVICES, value: void}
          ports: [{containerPort: 7070}]
          readinessProbe:
            tcpSocket: {port: 7070}
          resources:
            requests: {cpu: 2, memory: 4Gi}
            limits: {cpu: 2, memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          volumeMounts: [{name: data, mountPath: /data}, {name: tmp, mountPath: /tmp}]
      volumes: [{name: tmp, emptyDir: {}}]
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 200Gi}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: fleetune-agent
spec:
  # Nothing connects to an agent, so this service need not exist.
  serviceName: fleetune-agent
  # `replicas` is the number of GPUs. It is left out, so it starts at 1 and `kubectl apply` keeps
  # what `kubectl scale` has set.
  # A pod that waits for a GPU does not hold up the others.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: fleetune-agent}
  template:
    metadata:
      labels: {app: fleetune-agent}
    spec:
      automountServiceAccountToken: false
      # Many clusters keep other pods off GPU nodes with this taint.
      tolerations: [{key: nvidia.com/gpu, operator: Exists}]
      # Set this to true if people also use the GPUs outside of Kubernetes, so that the agent sees
      # their programs. The Pod Security levels baseline and restricted forbid that.
      hostPID: false
      # A running job writes a checkpoint before the agent ends.
      terminationGracePeriodSeconds: 90
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: agent
          image: fleetune:latest
          # No --exit-after-idle: a StatefulSet would start the agent again. keda.yaml has such agents.
          args: [agent, --join, "fleetune-coordinator:7070", --name, $(POD)]
          env:
            - {name: HOME, value: /data}
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: FLEETUNE_JOIN_TOKEN
              valueFrom:
                secretKeyRef: {name: fleetune-join, key: token}
          # The agent offers the limit of memory to merges and to jobs that offload.
          resources:
            requests: {cpu: 4, memory: 32Gi}
            limits: {cpu: 4, memory: 32Gi, nvidia.com/gpu: 1}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          volumeMounts: [{name: data, mountPath: /data}, {name: tmp, mountPath: /tmp}]
      volumes: [{name: tmp, emptyDir: {}}]
  # The claim keeps the agent's certificate and cached models when its pod is replaced.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
