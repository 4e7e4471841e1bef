"""The actors of the benchmarks of realistic states. Workers import them, as they would an application's classes."""

import dataclasses
import os

import pydantic

PAGE_RECORDS = 100


@dataclasses.dataclass
class Job:
    name: str
    status: str
    tags: list


class JobModel(pydantic.BaseModel):
    name: str
    status: str
    tags: list


class Jobs:
    """A dict of dataclasses, each with two strings and a short list."""

    record = Job

    def __init__(self):
        self.jobs = {}
        self.steps = 0

    def add(self, names):
        for name in names:
            self.jobs[len(self.jobs)] = self.record(name=name, status="new", tags=["batch", len(self.jobs)])

    def update(self, key, status):
        self.jobs[key].status = status

    def advance(self, records):
        """Update one record, if there are any, and return the number of such calls so far."""
        self.steps += 1
        if records:
            self.jobs[self.steps % records].status = f"step {self.steps}"
        return self.steps

    def page(self, first):
        return [self.jobs[key] for key in range(first, first + PAGE_RECORDS)]

    def rename(self, key, name):
        self.jobs[key].name = name

    def tag(self, key, tag):
        self.jobs[key].tags.append(tag)

    def untag(self, key):
        self.jobs[key].tags.pop()

    def has_status(self, key, status):
        return self.jobs[key].status == status

    def count(self):
        return len(self.jobs)

    def pid(self):
        return os.getpid()


class JobModels(Jobs):
    """The same records as pydantic models."""

    record = JobModel


class AsyncJobs(Jobs):
    """The same records in an actor with an event loop."""

    async def update(self, key, status):
        self.jobs[key].status = status
