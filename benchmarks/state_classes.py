"""The actors of `benchmarks.states`. Workers import them, as they would an application's classes."""

import dataclasses
import os

import pydantic

PAGE_RECORDS = 100
BUFFER_ARRAYS = 4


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
        self.arrays = {}

    def add(self, names):
        for name in names:
            self.jobs[len(self.jobs)] = self.record(name=name, status="new", tags=["batch", len(self.jobs)])

    def update(self, key, status):
        self.jobs[key].status = status

    def page(self, first):
        return [self.jobs[key] for key in range(first, first + PAGE_RECORDS)]

    def rename(self, key, name):
        self.jobs[key].name = name

    def tag(self, key, tag):
        self.jobs[key].tags.append(tag)

    def has_status(self, key, status):
        return self.jobs[key].status == status

    def store(self, number, array):
        self.arrays[number % BUFFER_ARRAYS] = array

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
