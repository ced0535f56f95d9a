"""Runs llama.cpp's server until it is killed: llama_server.py PORT THREADS SETTINGS_AS_JSON MODEL ADAPTER..."""

import json
import signal
import sys

import xllamacpp  # type: ignore[import-not-found]


def main() -> None:
    port, threads, settings, model, *adapters = sys.argv[1:]
    params = xllamacpp.CommonParams()
    params.model.path, params.port = model, int(port)
    params.cpuparams.n_threads = params.cpuparams_batch.n_threads = int(threads)
    for key, value in json.loads(settings).items():
        setattr(params, key, value)
    infos = [xllamacpp.CommonAdapterLoraInfo() for _ in adapters]
    for info, path in zip(infos, adapters, strict=True):
        info.path, info.scale = path, 0.0
    params.lora_adapters, params.lora_init_without_apply = infos, True
    _server = xllamacpp.Server(params)
    signal.pause()


if __name__ == "__main__":
    main()
