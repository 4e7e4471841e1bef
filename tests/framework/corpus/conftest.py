"""The places in which effects are counted. Every server listens on loopback."""

import contextlib
import gc
import json
import os
import shutil
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.framework.corpus.subject import TO_CLOSE
from tests.framework.steps.postgresql import postgresql
from tests.leftovers import wait_for
from tests.ports import free_port
from tests.ray_home import ray_home


class Sink(NamedTuple):
    """The address that a method gets, and a function that counts the effects with a token."""

    address: object
    count: Callable[[int], int]


@pytest.fixture(autouse=True)
def close_clients():
    with TO_CLOSE:
        yield
    gc.collect()  # a simulation turns the collector off, and leaves many copies of a large state


def file_sink(path, address):
    path.touch()
    return Sink(address, lambda token: path.read_text().split().count(str(token)))


@contextlib.contextmanager
def server(command, port, **environment):
    def is_listening():
        assert process.poll() is None, f"{command} has ended"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(list(map(str, command)), env=os.environ | environment, stdout=subprocess.DEVNULL) as process:
        try:
            wait_for(is_listening, f"{command[0]} to listen")
            yield
        finally:
            process.kill()


def witness(protocol, folder):
    path, port = folder / "tokens", free_port()
    with server([sys.executable, Path(__file__).with_name("witness.py"), protocol, port, path], port):
        yield file_sink(path, f"http://127.0.0.1:{port}/" if protocol == "http" else f"127.0.0.1:{port}")


@pytest.fixture
def file_effects(tmp_path):
    return file_sink(tmp_path / "tokens", str(tmp_path / "tokens"))


@pytest.fixture
def memory_effects(tmp_path):
    (path := tmp_path / "counts").write_bytes(bytes(1 << 20))
    return Sink(str(path), lambda token: path.read_bytes()[token])


@pytest.fixture
def sqlite_effects(tmp_path):
    with contextlib.closing(sqlite3.connect(path := str(tmp_path / "effects.db"))) as database:
        database.execute("CREATE TABLE effects (token)")
        yield Sink(path, lambda token: len(database.execute("SELECT 1 FROM effects WHERE token=?", [token]).fetchall()))


@pytest.fixture(scope="module")
def http_effects(tmp_path_factory):
    yield from witness("http", tmp_path_factory.mktemp("http"))


@pytest.fixture(scope="module")
def rpc_effects(tmp_path_factory):
    yield from witness("grpc", tmp_path_factory.mktemp("grpc"))


@pytest.fixture(scope="module")
def postgres_effects():
    import psycopg

    with postgresql() as address, psycopg.connect(address, autocommit=True) as database:
        database.execute("CREATE TABLE effects (token int, id serial)")
        yield Sink(address, lambda token: database.execute("SELECT FROM effects WHERE token=%s", [token]).rowcount)


@pytest.fixture(scope="module")
def redis_effects(tmp_path_factory):
    import redis

    # make test-tools keeps Debian's build off the PATH, where make compare would take it for the one to measure.
    unpacked = Path(sys.prefix, "redis/usr")
    if (program := shutil.which("redis-server", path=unpacked / "bin") or shutil.which("redis-server")) is None:
        pytest.skip("needs Redis (make test-tools)")
    port, libraries = free_port(), ":".join(map(str, unpacked.glob("lib/*-linux-*")))
    command = [program, "--bind", "127.0.0.1", "--port", port, "--save", "", "--dir", tmp_path_factory.mktemp("redis")]
    with server(command, port, LD_LIBRARY_PATH=libraries), redis.Redis("127.0.0.1", port) as client:
        yield Sink(port, lambda token: int(client.get(token) or 0))


@pytest.fixture(scope="module")
def s3_effects(tmp_path_factory):
    from tests.framework.corpus.clients import BUCKET, S3_PASSWORD, S3_USER, new_s3_client

    def count(token):
        return len(client.list_object_versions(Bucket=BUCKET, Prefix=f"{token}.txt").get("Versions", ()))

    if shutil.which("minio") is None:
        pytest.skip("needs minio, an S3 server")
    port, folder = free_port(), tmp_path_factory.mktemp("s3")
    url = f"http://127.0.0.1:{port}"
    settings = {"MINIO_ROOT_USER": S3_USER, "MINIO_ROOT_PASSWORD": S3_PASSWORD, "HOME": ray_home(folder)}
    command = ["minio", "server", "--quiet", "--address", f"127.0.0.1:{port}", folder]
    with (
        server(command, port, MINIO_BROWSER="off", MINIO_UPDATE="off", **settings),
        contextlib.closing(new_s3_client(url)) as client,
    ):
        client.create_bucket(Bucket=BUCKET)  # boto3 retries while the server starts
        client.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
        grant = {"Effect": "Allow", "Principal": "*", "Action": ["s3:ListBucket", "s3:PutObject"]}
        grant["Resource"] = [f"arn:aws:s3:::{BUCKET}", f"arn:aws:s3:::{BUCKET}/*"]
        client.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps({"Version": "2012-10-17", "Statement": [grant]}))
        yield Sink(url, count)
