"""Runs the example client in Python against a manager, and checks how managers refuse calls of such clients.

Usage: python.py SWARMD, with grpcio and grpcio-tools installed.
"""

import pathlib
import subprocess
import sys
import tempfile

import grpc

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "examples"))
import client

TIMEOUT = 30


def main(swarmd, directory):
    client.generate_stubs(directory)
    socket = directory / "swarmd.sock"
    command = [swarmd, "--state-dir", directory / "state", "--executor", "null"]
    command += ["--listen-remote-api", "127.0.0.1:0", "--listen-control-api", socket]
    manager = subprocess.Popen(command, env={"SWARM_LOG_LEVEL": "warn"})
    try:
        # The default options of gRPC: it sends the path of the socket as `:authority`.
        with grpc.insecure_channel(f"unix://{socket}") as channel:
            grpc.channel_ready_future(channel).result(TIMEOUT)
            client.run(channel)
            check_refusals(channel)
    finally:
        manager.terminate()
        manager.wait(TIMEOUT)


def check_refusals(channel):
    from swarmkit import control_pb2, control_pb2_grpc, watch_pb2, watch_pb2_grpc

    control = control_pb2_grpc.ControlStub(channel)
    watch = watch_pb2_grpc.WatchStub(channel)

    def refusal(call):
        try:
            call()
        except grpc.RpcError as error:
            return error.code(), error.details()
        sys.exit("the call was not refused")

    # Each new path is added to the HPACK table. Eventually `:authority` is evicted and must be sent again.
    for number in range(100):
        unknown = channel.unary_unary(f"/docker.swarmkit.v1.Control/Unknown{number}")
        code, text = refusal(lambda: unknown(b"", timeout=TIMEOUT))
        assert code == grpc.StatusCode.UNIMPLEMENTED, (code, text)

    large = control_pb2.CreateConfigRequest()
    large.spec.annotations.name = "large"
    large.spec.data = bytes(5 * 1024 * 1024)
    code, text = refusal(lambda: control.CreateConfig(large, timeout=TIMEOUT))
    assert code == grpc.StatusCode.RESOURCE_EXHAUSTED, (code, text)

    future = watch_pb2.WatchRequest()
    future.entries.add(kind="config", action=watch_pb2.WATCH_ACTION_CREATE)
    future.resume_from.index = 1_000_000_000
    code, text = refusal(lambda: next(watch.Watch(future, timeout=TIMEOUT)))
    assert code == grpc.StatusCode.OUT_OF_RANGE and "future" in text, (code, text)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(sys.argv[1], pathlib.Path(temporary))
    print("the Python client works, and refused calls have the right codes")
