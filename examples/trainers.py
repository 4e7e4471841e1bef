"""Trainers that agree on the best checkpoint, and on which of them uploads it: python examples/trainers.py

The trainers are plain Ray actors. One is killed, restarts, and learns what the others agreed on in the meantime.
"""

import ray

import rayrdma


@ray.remote(num_cpus=0, max_restarts=-1, max_task_retries=-1)
class Trainer:
    def __init__(self, rank):
        self.rank = rank
        self.me = rayrdma.Group("trainers", processes=3).join(rank)

    def train(self, epoch):
        checkpoint = f"epoch-{epoch}-of-trainer-{self.rank}"  # each trainer proposes its own
        best = self.me.agree(f"best/{epoch}", checkpoint)  # all trainers get the same result
        uploader = self.me.agree(f"uploader/{epoch}", self.rank)
        return best, uploader == self.rank


ray.init(include_dashboard=False, log_to_driver=False, logging_level="error")
trainers = [Trainer.remote(rank) for rank in range(3)]
for epoch in range(3):
    epochs = [trainer.train.remote(epoch) for trainer in trainers]
    if epoch == 1:
        ray.kill(trainers[0], no_restart=False)
    found = ray.get(epochs)
    print(f"{len({best for best, _ in found})} checkpoint, {sum(uploads for _, uploads in found)} uploader")
rayrdma.Group("trainers", processes=3).stop(delete=True)
