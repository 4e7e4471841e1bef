"""Steps that use real clients, and an HTTP service for them."""

import asyncio
import contextlib
import functools
import sqlite3
import subprocess
import threading

import aiohttp
import httpx
import psycopg
import tenacity
from aiohttp import web

import rayrdma


@functools.cache
def httpx_client():
    return httpx.AsyncClient(trust_env=False, timeout=60)


@functools.cache
def aiohttp_session():
    return aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0), raise_for_status=True)


@rayrdma.step
async def get_with_httpx(url, **query):
    return (await httpx_client().get(url, params=query)).raise_for_status().json()


@rayrdma.step
async def get_with_aiohttp(url, **query):
    async with aiohttp_session().get(url, params=query) as response:
        return await response.json()


@tenacity.retry(stop=tenacity.stop_after_attempt(3), wait=tenacity.wait_fixed(0.1), reraise=True)
@rayrdma.step
async def get_with_retries(url, **query):
    return await get_with_httpx(url, **query)


@functools.cache
def database(address):
    if address.startswith("postgresql:"):
        return psycopg.connect(address, autocommit=True)
    return sqlite3.connect(address, isolation_level=None)


@rayrdma.step
def execute(address, statement):
    cursor = database(address).execute(statement)
    return cursor.description and cursor.fetchall()


@rayrdma.step
async def query_async(address, statement):
    async with await psycopg.AsyncConnection.connect(address) as connection:
        return await (await connection.execute(statement)).fetchall()


@rayrdma.step
def shell(command):
    return subprocess.run(command, shell=True, check=True, capture_output=True, text=True).stdout


@rayrdma.step
async def shell_async(command):
    process = await asyncio.create_subprocess_shell(command, stdout=subprocess.PIPE)
    return (await process.communicate())[0].decode()


class Service:
    """Responds with the client's port. It holds a request that has ``hold`` until `released` is set."""

    def __init__(self):
        self.keys = []
        self.released = threading.Event()

    async def respond(self, request):
        port = request.transport.get_extra_info("peername")[1]
        self.keys.append(request.query.get("key"))
        while "hold" in request.query and not self.released.is_set():
            await asyncio.sleep(1)
        return web.json_response(port, status=int(request.query.get("status", 200)), headers={"Retry-After": "3"})


@contextlib.contextmanager
def http_service():
    service = Service()

    async def start():
        runner = web.ServerRunner(web.Server(service.respond))
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0, backlog=2048).start()
        return runner

    with contextlib.closing(asyncio.new_event_loop()) as loop:
        runner = loop.run_until_complete(start())
        service.url = f"http://127.0.0.1:{runner.addresses[0][1]}/"
        thread = threading.Thread(target=loop.run_forever)
        thread.start()
        try:
            yield service
        finally:
            service.released.set()
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.run_until_complete(runner.cleanup())
