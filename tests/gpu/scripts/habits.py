"""Plain training loops with the habits of CUDA scripts: `habits.py NAME`.

`Loop` is the ordinary loop. Each subclass changes one thing, and has its NAME in `HABITS`.
"""

import contextlib
import os
import sys

import torch
from common import (
    BATCH,
    DEVICE,
    LENGTH,
    STEPS,
    WIDTH,
    WORDS,
    LanguageModel,
    cross_entropy,
    exhaust_memory,
    save_result,
    sentences,
    transformer,
    weights_of,
)
from torch import nn
from torch.utils.checkpoint import checkpoint
from torch.utils.data import DataLoader, TensorDataset

import paceline

HABITS = {}


def habit(name):
    return lambda loop: HABITS.setdefault(name, loop)


@habit("fp32")
class Loop:
    autocast_dtype = None
    has_scaler = False

    def __init__(self):
        torch.manual_seed(0)
        self.loader = self.make_loader(*self.make_data())
        self.model = self.make_model()
        self.optimizers = self.make_optimizers()
        self.schedulers = []
        self.scaler = torch.amp.GradScaler(DEVICE, init_scale=256, growth_interval=7, enabled=self.has_scaler)

    def make_data(self):
        tokens = sentences()
        return tokens[:, :-1].clone(), tokens[:, 1:].clone()

    def make_loader(self, inputs, labels):
        return DataLoader(TensorDataset(inputs, labels), BATCH)

    def make_body(self):
        return transformer()

    def make_model(self):
        return LanguageModel(self.make_body()).to(DEVICE)

    def make_optimizers(self):
        return [torch.optim.SGD(self.model.parameters(), lr=0.05, momentum=0.9)]

    def prepare(self):
        paceline.prepare(self.model, *self.optimizers, *self.schedulers, self.loader, self.scaler)

    def loss(self, inputs, labels):
        with torch.autocast(DEVICE, self.autocast_dtype) if self.autocast_dtype else contextlib.nullcontext():
            return cross_entropy(self.model(inputs), labels)

    def clip(self):
        self.scaler.unscale_(self.optimizers[0])
        nn.utils.clip_grad_norm_(self.model.parameters(), 2.0)

    def step(self, inputs, labels):
        self.model.zero_grad()
        self.scaler.scale(self.loss(inputs, labels)).backward()
        self.clip()
        for optimizer in self.optimizers:
            self.scaler.step(optimizer)
        self.scaler.update()
        for scheduler in self.schedulers:
            scheduler.step()

    def after_eight_steps(self):
        pass

    def last_weights(self):
        return weights_of(self.model)

    def train(self):
        first_weights, batch_sizes = weights_of(self.model), set()
        self.prepare()
        for number, (inputs, labels) in enumerate(self.loader, 1):
            batch_sizes.add(len(inputs))
            self.step(inputs.to(DEVICE, non_blocking=True), labels.to(DEVICE, non_blocking=True))
            if number % 8 == 0:
                self.after_eight_steps()
        save_result(self.last_weights() - first_weights, batch_sizes=sorted(batch_sizes))


def adamw(parameters, lr=1e-3, **options):
    """With the default `eps`, Adam would amplify the rounding errors of gradients that are nearly zero."""
    return torch.optim.AdamW(parameters, lr, eps=1e-5, **options)


# ---- Precision ----


@habit("bf16")
class Bfloat16Autocast(Loop):
    autocast_dtype = torch.bfloat16


@habit("pure_bf16")
class Bfloat16Weights(Loop):
    def make_model(self):
        return super().make_model().bfloat16()


@habit("fp16_scaler")
class Float16Autocast(Loop):
    autocast_dtype = torch.float16
    has_scaler = True


@habit("fused_scaler")
class FusedOptimizer(Float16Autocast):
    def make_optimizers(self):
        return [adamw(self.model.parameters(), fused=True)]


@habit("deterministic")
class DeterministicAlgorithms(Loop):
    def __init__(self):
        os.environ["CUBLAS_WORKSPACE_CONFIG"] = ":4096:8"
        torch.use_deterministic_algorithms(True)
        super().__init__()


# ---- Compilation and CUDA graphs ----


@habit("compile")
class Compiled(Bfloat16Autocast):
    mode = None

    def make_model(self):
        return torch.compile(super().make_model(), mode=self.mode)


@habit("cuda_graphs")
class CompiledToGraphs(Compiled):
    mode = "reduce-overhead"


class FlexAttention(nn.Module):
    HEADS = 4
    LENGTH = 128  # Size of one block of the mask.

    def __init__(self, has_bias):
        from torch.nn.attention.flex_attention import create_block_mask, flex_attention

        super().__init__()
        self.projection = nn.Linear(WIDTH, 3 * WIDTH)
        self.bias = nn.Parameter(torch.zeros(self.HEADS, 2 * self.LENGTH)) if has_bias else None
        self.attend = torch.compile(flex_attention)
        self.mask = create_block_mask(self.is_visible, None, None, self.LENGTH, self.LENGTH, device=DEVICE)

    @staticmethod
    def is_visible(_sample, _head, query, key):
        return query >= key

    def forward(self, hidden):
        bias, length = self.bias, self.LENGTH

        def add_bias(score, _sample, head, query, key):
            return score + bias[head, query - key + length]

        queries, keys, values = self.projection(hidden).unflatten(-1, (3, self.HEADS, -1)).permute(2, 0, 3, 1, 4)
        score_mod = None if bias is None else add_bias
        return self.attend(queries, keys, values, score_mod, self.mask).transpose(1, 2).flatten(2)


@habit("flex_causal")
class FlexWithMask(Loop):
    has_bias = False

    def make_data(self):
        tokens = sentences(FlexAttention.LENGTH)
        return tokens, tokens

    def make_body(self):
        return FlexAttention(self.has_bias)


@habit("flex_bias")
class FlexWithTrainedBias(FlexWithMask):
    has_bias = True


@habit("graphed_block")
class GraphedBlock(Loop):
    """The body is a CUDA graph, which takes only whole batches. The other layers are eager."""

    def make_body(self):
        return nn.Sequential(nn.Linear(WIDTH, WIDTH), nn.GELU(), nn.Linear(WIDTH, WIDTH))

    def make_model(self):
        model = super().make_model()
        self.eager_forward = model.body.forward
        example = torch.randn(BATCH, LENGTH, WIDTH, device=DEVICE, requires_grad=True)
        torch.cuda.make_graphed_callables(model.body, (example,))
        return model


@habit("graphed_block_or_eager")
class GraphedBlockWithFallback(GraphedBlock):
    def loss(self, inputs, labels):
        body = self.model.body if len(inputs) == BATCH else self.eager_forward
        return cross_entropy(self.model.head(body(self.model.embedding(inputs))), labels)


class CapturedStep(Loop):
    """The whole step is one CUDA graph, whose replay runs no hook."""

    graph = None

    def capture(self, inputs, labels):
        self.static_batch, graph = (inputs.clone(), labels.clone()), torch.cuda.CUDAGraph()
        with torch.cuda.graph(graph):
            Loop.step(self, *self.static_batch)
        self.graph = graph

    def warm_up(self, inputs, labels):
        """PyTorch asks for a few eager steps on a side stream before a capture."""
        stream = torch.cuda.Stream()
        stream.wait_stream(torch.cuda.current_stream())
        with torch.cuda.stream(stream):
            Loop.step(self, inputs, labels)
        torch.cuda.current_stream().wait_stream(stream)

    def step(self, inputs, labels):
        for static, tensor in zip(self.static_batch, (inputs, labels)):
            static.copy_(tensor)
        self.graph.replay()


@habit("captured_before_loop")
class CapturedBeforeLoop(CapturedStep):
    def prepare(self):
        batch = [tensor.to(DEVICE) for tensor in self.loader.dataset[:BATCH]]
        for _ in range(3):
            self.warm_up(*batch)
        self.capture(*batch)
        super().prepare()


@habit("captured_in_loop")
class CapturedInLoop(CapturedStep):
    eager_steps_left = 3

    def step(self, inputs, labels):
        if self.eager_steps_left:
            self.eager_steps_left -= 1
            self.warm_up(inputs, labels)
            return
        if self.graph is None:
            self.capture(inputs, labels)
        super().step(inputs, labels)


# ---- Data ----


@habit("data_on_gpu")
class DataOnDevice(Loop):
    def make_data(self):
        return [tensor.to(DEVICE) for tensor in super().make_data()]


@habit("default_device")
class DefaultDevice(Loop):
    def __init__(self):
        torch.set_default_device(DEVICE)
        super().__init__()

    def make_loader(self, inputs, labels):
        generator = torch.Generator(DEVICE).manual_seed(1)
        return DataLoader(TensorDataset(inputs, labels), BATCH, shuffle=True, generator=generator)


@habit("pinned_loader")
class PinnedLoader(Loop):
    def make_loader(self, inputs, labels):
        return DataLoader(TensorDataset(inputs, labels), BATCH, shuffle=True, num_workers=2, pin_memory=True)


class Prefetcher:
    """Copies the next batch on a side stream, while the script trains on this batch."""

    def __init__(self, loader):
        self.loader = loader

    def __len__(self):
        return len(self.loader)

    def __iter__(self):
        stream, ready = torch.cuda.Stream(), None
        for batch in self.loader:
            with torch.cuda.stream(stream):
                following = [tensor.to(DEVICE, non_blocking=True) for tensor in batch]
            if ready is not None:
                yield ready
            torch.cuda.current_stream().wait_stream(stream)
            for tensor in following:
                tensor.record_stream(torch.cuda.current_stream())
            ready = following
        yield ready


@habit("side_stream")
class PrefetchingLoader(PinnedLoader):
    def make_loader(self, inputs, labels):
        return Prefetcher(super().make_loader(inputs, labels))


# ---- Layers ----


@habit("channels_last")
class Convolutions(Bfloat16Autocast):
    CLASSES, SHAPE = 10, (3, LENGTH, LENGTH)

    def make_data(self):
        labels = torch.randint(self.CLASSES, (STEPS * BATCH,))
        return torch.randn(len(labels), *self.SHAPE) + torch.randn(self.CLASSES, *self.SHAPE)[labels], labels

    def make_model(self):
        """Batch norm would give other weights on a divided batch, and ReLU would amplify the rounding errors."""
        torch.backends.cudnn.benchmark = True
        layers = []
        for inputs, outputs in [(3, 32), (32, 64), (64, 128)]:
            layers += [nn.Conv2d(inputs, outputs, 3, stride=2, padding=1), nn.GroupNorm(8, outputs), nn.GELU()]
        model = nn.Sequential(*layers, nn.Flatten(), nn.Linear(128 * (LENGTH // 8) ** 2, self.CLASSES))
        return model.to(DEVICE, memory_format=torch.channels_last)


class Recurrent(nn.Module):
    """cuDNN keeps all weights of such a layer in one buffer."""

    def __init__(self, kind, dropout):
        super().__init__()
        self.layers = kind(WIDTH, WIDTH, num_layers=2, batch_first=True, dropout=dropout)

    def forward(self, hidden):
        return self.layers(hidden)[0]


@habit("gru")
class Gru(Loop):
    def make_body(self):
        return Recurrent(nn.GRU, dropout=0.0)


@habit("lstm")
class Lstm(Loop):
    def make_body(self):
        return Recurrent(nn.LSTM, dropout=0.0)


@habit("lstm_dropout")
class LstmWithDropout(Loop):
    """cuDNN has its own random state, so this dropout does not advance PyTorch's generator."""

    def make_body(self):
        return Recurrent(nn.LSTM, dropout=0.1)


@habit("flash_dropout")
class AttentionWithDropout(Bfloat16Autocast):
    def make_body(self):
        return transformer(dropout=0.1)


class Checkpointed(nn.Module):
    def __init__(self, layers):
        super().__init__()
        self.layers = layers

    def forward(self, hidden):
        return checkpoint(self.layers, hidden, use_reentrant=False)


@habit("checkpointing")
class ActivationCheckpointing(Loop):
    def make_body(self):
        return Checkpointed(transformer(dropout=0.1))


@habit("sparse")
class SparseEmbedding(Loop):
    def make_model(self):
        return LanguageModel(self.make_body(), has_sparse_embedding=True).to(DEVICE)

    def make_optimizers(self):
        return [torch.optim.SGD(self.model.parameters(), lr=0.05)]

    def clip(self):
        """PyTorch cannot clip a sparse gradient."""


# ---- Optimizers ----


@habit("muon")
class Muon(Loop):
    def make_optimizers(self):
        matrices = [weight for weight in self.model.body.parameters() if weight.ndim == 2]
        others = [weight for weight in self.model.parameters() if id(weight) not in map(id, matrices)]
        return [torch.optim.Muon(matrices, lr=0.01), adamw(others)]


@habit("tensor_lr")
class LearningRateOnDevice(Loop):
    def __init__(self):
        super().__init__()
        self.schedulers = [torch.optim.lr_scheduler.CosineAnnealingLR(self.optimizers[0], STEPS)]

    def make_optimizers(self):
        return [adamw(self.model.parameters(), torch.tensor(1e-3, device=DEVICE), capturable=DEVICE == "cuda")]


@habit("ema")
class WeightAverage(Loop):
    def __init__(self):
        super().__init__()
        update = torch.optim.swa_utils.get_ema_multi_avg_fn(0.9)
        self.average = torch.optim.swa_utils.AveragedModel(self.model, multi_avg_fn=update)

    def step(self, inputs, labels):
        super().step(inputs, labels)
        self.average.update_parameters(self.model)

    def last_weights(self):
        return weights_of(self.average.requires_grad_())


# ---- Weights that change their device ----


@habit("cpu_embedding")
class EmbeddingOnCpu(Loop):
    def make_model(self):
        model = super().make_model()
        model.embedding.cpu()
        return model


@habit("moved_late")
class MovedAfterPrepare(Loop):
    def make_model(self):
        return LanguageModel(self.make_body())

    def prepare(self):
        super().prepare()
        self.model.to(DEVICE)


@habit("save_on_cpu")
class SavedFromCpu(Loop):
    def after_eight_steps(self):
        torch.save(self.model.cpu().state_dict(), "model.pt")
        self.model.to(DEVICE)


@habit("eval_half")
class EvaluationInHalfPrecision(Loop):
    def after_eight_steps(self):
        with torch.inference_mode(), torch.autocast(DEVICE):
            self.model.eval()(self.loader.dataset[:64][0].to(DEVICE)).sum().item()
        self.model.train()
        torch.cuda.empty_cache()


# ---- Errors of the script ----


@habit("bad_token")
class BadToken(Loop):
    """A kernel fails its assertion. Many products follow it, so the error often surfaces in cuBLAS."""

    def make_data(self):
        inputs, labels = super().make_data()
        inputs[12 * BATCH : 13 * BATCH, 0] = WORDS  # Both workers get it, after 12 good steps.
        return inputs, labels

    def make_body(self):
        return nn.Sequential(*(nn.Linear(WIDTH, WIDTH, bias=False) for _ in range(40)))


@habit("caught_oom")
class CaughtOutOfMemory(Loop):
    """The loop skips a batch that is too large. One such batch fails only in the middle of its backward pass."""

    FAILS_FORWARD, FAILS_BACKWARD = -1, -2  # Labels that mark a sample.

    def make_data(self):
        inputs, labels = super().make_data()
        labels[[9 * BATCH + 2, 13 * BATCH + 30], 0] = self.FAILS_FORWARD
        labels[18 * BATCH + 29, 0] = self.FAILS_BACKWARD
        return inputs, labels

    def loss(self, inputs, labels):
        hidden = self.model.embedding(inputs)
        if (labels == self.FAILS_FORWARD).any():
            exhaust_memory()
        if (labels == self.FAILS_BACKWARD).any():
            hidden.register_hook(lambda _: exhaust_memory())
        return cross_entropy(self.model.head(self.model.body(hidden)), labels.clamp(min=0))

    def step(self, inputs, labels):
        try:
            super().step(inputs, labels)
        except torch.OutOfMemoryError:
            self.model.zero_grad()
            torch.cuda.empty_cache()


if __name__ == "__main__":
    HABITS[sys.argv[1]]().train()
