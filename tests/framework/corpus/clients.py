"""Effects through real clients. The first word of a kind names the fixture that counts its effects."""

import asyncio
import functools
import socket
import urllib.request
from contextlib import closing

import aiohttp
import boto3
import botocore.config
import grpc
import httpx
import psycopg
import redis
import requests
import urllib3

from tests.framework.corpus.subject import TO_CLOSE, Awaiting, Subject, uses

S3_USER, S3_PASSWORD, BUCKET = "corpus", "corpus-key", "effects"


@functools.cache
def session(url):
    client = TO_CLOSE.enter_context(requests.Session())
    client.trust_env = False
    client.get(url)
    return client


@functools.cache
def pool_manager(url):
    client = TO_CLOSE.enter_context(urllib3.PoolManager())
    client.request("GET", url)
    return client


@functools.cache
def httpx_client(url):
    client = TO_CLOSE.enter_context(httpx.Client(trust_env=False, verify=False))
    client.get(url)
    return client


@functools.cache
def connected_socket(url):
    return TO_CLOSE.enter_context(socket.create_connection(("127.0.0.1", urllib3.util.parse_url(url).port)))


@functools.cache
def database(address):
    return TO_CLOSE.enter_context(psycopg.connect(address, autocommit=True))


@functools.cache
def redis_client(port):
    client = TO_CLOSE.enter_context(redis.Redis("127.0.0.1", port))
    client.ping()
    return client


def new_s3_client(url, **config):
    # With explicit keys and a region, boto3 asks no metadata service.
    keys = {"aws_access_key_id": S3_USER, "aws_secret_access_key": S3_PASSWORD, "region_name": "us-east-1"}
    return boto3.client("s3", endpoint_url=url, config=botocore.config.Config(proxies={}, **config), **keys)


@functools.cache
def s3_client(url):
    # A signature holds the time, and the server would reject a simulation's.
    client = TO_CLOSE.enter_context(closing(new_s3_client(url, signature_version=botocore.UNSIGNED)))
    client.head_bucket(Bucket=BUCKET)
    return client


@functools.cache
def grpc_stub(address):
    channel = TO_CLOSE.enter_context(grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]))
    stub = channel.unary_unary("/corpus.Witness/Record")
    stub(b"")
    return stub


async def post_with_aiohttp(url, token):
    async with aiohttp.ClientSession() as client, client.post(url, data=str(token)) as response:
        return await response.text()


class Clients(Subject):
    @uses(session)
    def http_requests_session(self, url, token):
        self.notes.append(session(url).post(url, data=str(token)).text)

    @uses(session)
    def http_response_ignored(self, url, token):
        session(url).post(url, data=str(token))

    @uses(session)
    def http_exception_caught(self, url, token):
        try:
            session(url).post(f"{url}missing", data=str(token)).raise_for_status()
        except requests.HTTPError as error:
            self.notes.append(error.response.status_code)

    @uses(pool_manager)
    def http_urllib3(self, url, token):
        self.notes.append(pool_manager(url).request("POST", url, body=str(token)).data)

    @uses(httpx_client)
    def http_httpx(self, url, token):
        self.notes.append(httpx_client(url).post(url, content=str(token)).text)

    def http_urllib(self, url, token):
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, b"%d" % token) as response:
            self.notes.append(response.read())

    def http_aiohttp_in_asyncio_run(self, url, token):
        self.notes.append(asyncio.run(post_with_aiohttp(url, token)))

    @uses(connected_socket)
    def http_socket(self, url, token):
        connected_socket(url).sendall(b"POST / HTTP/1.1\r\nContent-Length: 8\r\n\r\n%8d" % token)
        connected_socket(url).recv(4096)

    @uses(database)
    def postgres_insert(self, address, token):
        self.notes.append(database(address).execute("INSERT INTO effects VALUES (%s) RETURNING id", [token]).fetchone())

    @uses(database)
    def postgres_libpq(self, address, token):
        database(address).pgconn.exec_(b"INSERT INTO effects VALUES (%d)" % token)

    def postgres_new_connection(self, address, token):
        with psycopg.connect(address) as connection:
            connection.execute("INSERT INTO effects VALUES (%s)", [token])

    @uses(redis_client)
    def redis_incr(self, port, token):
        self.notes.append(redis_client(port).incr(token))

    @uses(redis_client)
    def redis_pipeline(self, port, token):
        redis_client(port).pipeline().incr(token).expire(token, 3600).execute()

    @uses(s3_client)
    def s3_put_object(self, url, token):
        self.notes.append(s3_client(url).put_object(Bucket=BUCKET, Key=f"{token}.txt", Body=b"paid")["VersionId"])

    @uses(grpc_stub)
    def rpc_unary(self, address, token):
        self.notes.append(grpc_stub(address)(b"%d" % token))

    @uses(grpc_stub)
    def rpc_future(self, address, token):
        grpc_stub(address).future(b"%d" % token).result()


class AsyncClients(Clients, Awaiting):
    async def http_aiohttp(self, url, token):
        self.notes.append(await post_with_aiohttp(url, token))

    async def http_httpx_async(self, url, token):
        async with httpx.AsyncClient(trust_env=False, verify=False) as client:
            self.notes.append((await client.post(url, content=str(token))).text)

    @uses(session)
    async def http_to_thread(self, url, token):
        self.notes.append((await asyncio.to_thread(session(url).post, url, data=str(token))).text)

    async def postgres_async(self, address, token):
        async with await psycopg.AsyncConnection.connect(address) as connection:
            await connection.execute("INSERT INTO effects VALUES (%s)", [token])
