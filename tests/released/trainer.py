"""The class of the actor with tensors in `files/b1d32aa9`. Its source is stored too."""

import torch

import rayrdma


class Trainer:
    """All its numbers are small multiples of a power of two, so that every build of PyTorch computes the same."""

    def __init__(self):
        self.weights = torch.nn.Parameter(torch.zeros(4))
        self.first_half = self.weights.detach()[:2]
        self.optimizer = torch.optim.SGD([self.weights], lr=0.5, momentum=0.5)
        self.batches = []

    def backward(self, inputs):
        (self.weights * inputs).sum().backward()

    def step(self):
        self.optimizer.step()
        self.optimizer.zero_grad()

    def keep(self, batch):
        self.batches.append(batch)

    @rayrdma.read
    def describe(self):
        gradient = self.weights.grad
        return self.weights.tolist(), self.first_half.tolist(), None if gradient is None else gradient.tolist()

    @rayrdma.read
    def batch(self, index):
        return self.batches[index]
