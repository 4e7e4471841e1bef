"""Workflows that hold ordinary values across their awaits. Tests also load this file as a script."""

import asyncio
import contextlib
import functools
import logging
from contextvars import ContextVar, copy_context
from types import SimpleNamespace

REQUEST = ContextVar("request", default="nobody")
NAMESAKE = ContextVar("request", default="nobody")
TRACING = SimpleNamespace(span=ContextVar("span"))
logger = logging.getLogger("held")


class Session:
    current = ContextVar("session")


class Prefixed(logging.LoggerAdapter):
    def process(self, message, kwargs):
        return f"{self.extra['order']} {REQUEST.get()}: {message}", kwargs


def pause():
    return asyncio.sleep(1)


def retried(function):
    @functools.wraps(function)
    async def wrapper(*args):
        errors = []
        for delay in (2**power for power in range(5)):
            try:
                return await function(*args), repr(errors)
            except OSError as error:
                errors.append(error)
                await asyncio.sleep(delay)

    return wrapper


@contextlib.contextmanager
def request(name):
    token = REQUEST.set(name)
    try:
        yield
    finally:
        REQUEST.reset(token)


@contextlib.asynccontextmanager
async def slow_request(name):
    with request(name):
        await pause()
        try:
            yield name
        finally:
            await pause()


class Holder:
    tenant = ContextVar("tenant")

    def __init__(self):
        self.log = []
        self.lock = asyncio.Lock()

    async def run(self, function, *args):
        self.task = asyncio.current_task()  # a pickle then meets the task's context in the state
        return await function(self, *args)

    async def note(self, entry):
        await pause()
        self.log.append(entry)

    async def flaky(self):
        await self.note(REQUEST.get())
        if len(self.log) < 3:
            raise OSError(len(self.log))
        return self.log

    def variables(self):
        return [REQUEST, NAMESAKE, TRACING.span, Session.current, self.tenant]

    async def read_variables(self):
        await pause()
        return [variable.get(None) for variable in self.variables()]

    async def sets_variables(self):
        tokens = [variable.set(number) for number, variable in enumerate(self.variables())]
        inherited = await asyncio.create_task(self.read_variables())
        for variable, token in zip(self.variables(), tokens, strict=True):
            variable.reset(token)
        return inherited, await self.read_variables()

    async def resets_tokens(self):
        first, second, third = map(REQUEST.set, "abc")
        foreign = copy_context().run(REQUEST.set, "d")
        for token in third, third, foreign, first, second, first:
            await pause()
            try:
                REQUEST.reset(token)
            except (RuntimeError, ValueError) as error:
                self.log.append(type(error).__name__)
            else:
                await pause()
                self.log.append(REQUEST.get("unset"))
        return self.log

    async def logs(self):
        loggers = [logger, logging.getLogger()]
        adapter = Prefixed(logging.LoggerAdapter(logger, {"shop": 1}), {"order": 17})
        with request("ann"):
            await pause()
            assert [*loggers, adapter.logger.logger] == [logger, logging.root, logger]
            return adapter.process("paid", {})[0], adapter.logger.extra

    @retried
    async def retries(self):
        logger.debug("trying for %s", REQUEST.get())
        async with slow_request("bob"):
            return await self.flaky()

    async def numbers(self):
        try:
            yield 1
        finally:
            await self.note("closed")

    async def uses_exit_stacks(self):
        async with contextlib.AsyncExitStack() as stack:
            stack.enter_context(contextlib.suppress(KeyError))
            inner = stack.enter_context(contextlib.ExitStack())
            inner.callback(lambda: self.log.append(REQUEST.get("unset")))
            inner.push(lambda kind, *_: self.log.append(kind.__name__))
            inner.enter_context(request("ann"))
            inner.enter_context(contextlib.closing(each for each in "ab"))
            await stack.enter_async_context(self.lock)
            await stack.enter_async_context(contextlib.nullcontext())
            stack.push_async_callback(self.note, await stack.enter_async_context(slow_request("bob")))
            await anext(await stack.enter_async_context(contextlib.aclosing(self.numbers())))
            await self.note(self.lock.locked())
            raise KeyError
        return self.log, self.lock.locked()
