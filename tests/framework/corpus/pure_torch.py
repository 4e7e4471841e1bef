"""Pure idioms of PyTorch."""

import torch

from tests.framework.corpus.subject import Subject


class Torch(Subject):
    def __init__(self, size):
        super().__init__(size)
        self.model = torch.nn.Sequential(
            torch.nn.Linear(4, 8), torch.nn.ReLU(), torch.nn.Dropout(), torch.nn.Linear(8, 2)
        )
        self.optimizer = torch.optim.Adam(self.model.parameters())

    def torch_arithmetic(self):
        return torch.topk(torch.softmax(torch.arange(6.0), 0), 2).indices.numpy().tolist()

    def torch_inference(self):
        self.model.eval()
        with torch.no_grad():
            return self.model(torch.ones(1, 4)).argmax().item()

    def torch_training(self):
        self.model.train()
        self.optimizer.zero_grad()
        loss = torch.nn.functional.cross_entropy(self.model(torch.randn(3, 4)), torch.tensor([0, 1, 0]))
        loss.backward()
        torch.nn.utils.clip_grad_norm_(self.model.parameters(), 1.0)
        self.optimizer.step()
        return loss.item()

    def torch_state_dict(self):
        self.model.load_state_dict({name: value * 0.5 for name, value in self.model.state_dict().items()})
