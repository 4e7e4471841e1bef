"""The Temporal contender: a workflow of activities, with a worker in this process and a local development server."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import uuid
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

from temporalio import activity, workflow
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.client import Client
from temporalio.service import RPCError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from benchmarks.systems.calls import CONTENDER_CALL_TIMEOUT_S, retry_until_timeout
from benchmarks.systems.step_actors import Workflow
from rayrdma.model.errors import EnvironmentProblem
from tests.ports import free_port

HOST = "127.0.0.1"
TASK_QUEUE = "compare"
STEP_TIMEOUT = timedelta(seconds=CONTENDER_CALL_TIMEOUT_S)
WORKFLOW_TIMEOUT_S = 120


@activity.defn  # type: ignore[untyped-decorator]
async def increment(value: int) -> int:
    """Perform one step."""
    return value + 1


@workflow.defn
class Stepper:
    """Awaits one activity after another."""

    @workflow.run  # type: ignore[untyped-decorator]
    async def run(self, count: int) -> int:
        value = 0
        for _ in range(count):
            value = await workflow.execute_activity(increment, value, start_to_close_timeout=STEP_TIMEOUT)
        return value


@contextlib.contextmanager
def _server(folder: Path) -> Iterator[str]:
    """Start the installed server and yield its address. The SDK's own launcher is not used, as it can download one."""
    port = free_port()
    command = ["setpriv", "--pdeathsig", "KILL", "temporal", "server", "start-dev", "--headless"]
    command += ["--ip", HOST, "--port", str(port)]
    # Without a file, the server would keep its history in RAM.
    command += ["--db-filename", str(folder / "temporal.sqlite")]
    # The version check would contact Temporal's own service.
    command += ["--dynamic-config-value", "frontend.enableServerVersionCheck=false"]
    environment = os.environ | {"TEMPORAL_VERSION_CHECK_DISABLED": "1"}
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, process_group=0
    ) as process:
        try:
            yield f"{HOST}:{port}"
        finally:
            process.kill()


async def _connect(address: str) -> Client:
    """Return a client, or raise ConnectionError if the server is not ready for a worker."""
    try:
        client = await Client.connect(address)
        await client.workflow_service.describe_namespace(DescribeNamespaceRequest(namespace=client.namespace))
    except (RuntimeError, RPCError) as error:
        raise ConnectionError(str(error)) from error
    return client


async def _start_worker(client: Client, stack: contextlib.AsyncExitStack) -> None:
    worker = Worker(
        client,
        task_queue=TASK_QUEUE,
        workflows=[Stepper],
        activities=[increment],
        # The sandbox would import this module, and with it Ray, again for each workflow.
        workflow_runner=UnsandboxedWorkflowRunner(),
    )
    await stack.enter_async_context(worker)


async def _execute(client: Client, count: int) -> int:
    async with asyncio.timeout(WORKFLOW_TIMEOUT_S):
        return int(await client.execute_workflow(Stepper.run, count, id=uuid.uuid4().hex, task_queue=TASK_QUEUE))


@contextlib.contextmanager
def temporal_workflow(folder: Path) -> Iterator[Workflow]:
    """Start a worker and a server with a database in ``folder``, and yield their workflow. Stop both on exit.

    Raises:
        EnvironmentProblem: the server did not start.
    """
    # With a factory, the runner leaves the thread's current event loop to the other benchmarks.
    with _server(folder) as address, asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        try:
            client = retry_until_timeout(lambda: runner.run(_connect(address)))
        except OSError as error:
            raise EnvironmentProblem(f"temporal did not start: {error}") from error
        stack = contextlib.AsyncExitStack()
        runner.run(_start_worker(client, stack))
        try:
            yield lambda count: runner.run(_execute(client, count))
        finally:
            runner.run(stack.aclose())
