"""A replay buffer with 1 MB samples that survives the end of its cluster: python examples/replay_buffer.py

Ray tasks fill the buffer. The example then ends its own Ray, starts a new one, and draws a batch from the same buffer.
"""

import random
import tempfile
from collections import deque

import numpy as np
import ray

import rayrdma

FRAME_SHAPE = 4, 500, 500  # 1 MB of uint8


@rayrdma.replicated
class ReplayBuffer:
    def __init__(self, capacity):
        self.samples = deque(maxlen=capacity)

    def add(self, episode, frames):
        self.samples.append((episode, frames))

    def draw(self, count):
        return random.sample([*self.samples], count)  # every replica draws the same numbers

    @rayrdma.read
    def size(self):
        return len(self.samples)


@ray.remote
def play(buffer, episodes):
    ray.get([buffer.add.remote(episode, np.full(FRAME_SHAPE, episode, np.uint8)) for episode in episodes])


def start_ray(directory):
    ray.init("local", include_dashboard=False, log_to_driver=False, logging_level="error", _temp_dir=directory)
    rayrdma.init(storage_path=f"{directory}/storage")


with tempfile.TemporaryDirectory() as directory:
    start_ray(directory)
    buffer = ReplayBuffer.options(name="replay").remote(capacity=32)
    ray.get([play.remote(buffer, range(first, first + 20)) for first in (0, 20)])
    print(f"samples in the first cluster: {buffer.size()}")
    ray.shutdown()

    start_ray(directory)
    buffer = rayrdma.get_actor("replay")
    print(f"samples in the second cluster: {buffer.size()}")
    batch = ray.get(buffer.draw.remote(8))
    print(f"intact samples in a batch of 8: {sum((frames == episode).all() for episode, frames in batch)}")
    buffer.stop(delete=True)
    ray.shutdown()
