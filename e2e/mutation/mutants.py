"""Generates mutants of a Python file with mutmut's operators, and draws seeded samples. It works for any program."""

import difflib
import hashlib
import shutil
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from itertools import islice
from pathlib import Path

import libcst as cst
from libcst.metadata import MetadataWrapper, PositionProvider
from mutmut.mutation.mutators import mutation_operators

SAMPLES = ("learning", "fresh")


def digest(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()


@dataclass
class Mutant:
    """One change to one file. The ID depends on the changed code and its function, not on line numbers."""

    id: str
    file: str
    line: int
    function: str
    module: cst.Module = field(repr=False)
    node: cst.CSTNode = field(repr=False)
    replacement: cst.CSTNode = field(repr=False)

    @cached_property
    def source(self) -> str:
        return cst.ensure_type(self.module.deep_replace(self.node, self.replacement), cst.Module).code

    @property
    def location(self) -> str:
        return f"{self.file}:{self.line} {self.function}"

    def diff(self) -> str:
        before, after = self.module.code.splitlines(keepends=True), self.source.splitlines(keepends=True)
        return "".join(difflib.unified_diff(before, after, f"a/{self.file}", f"b/{self.file}"))


class Collector(cst.CSTVisitor):
    """Applies every operator to every node outside type annotations. mutmut's own visitor omits module constants."""

    METADATA_DEPENDENCIES = (PositionProvider,)

    def __init__(self, file: str, module: cst.Module) -> None:
        self.file = file
        self.module = module
        self.lines = module.code.split("\n")
        self.scope: list[str] = []
        self.occurrences: Counter[str] = Counter()
        self.mutants: list[Mutant] = []

    def on_visit(self, node: cst.CSTNode) -> bool:
        if isinstance(node, cst.Annotation):
            return False
        if isinstance(node, cst.FunctionDef | cst.ClassDef):
            self.scope.append(node.name.value)
        for node_type, _, operator in mutation_operators:
            if isinstance(node, node_type):
                for replacement in operator(node):
                    self.add(node, replacement)
        return True

    def on_leave(self, original_node: cst.CSTNode) -> None:
        if isinstance(original_node, cst.FunctionDef | cst.ClassDef):
            self.scope.pop()

    def add(self, node: cst.CSTNode, replacement: cst.CSTNode) -> None:
        line = self.get_metadata(PositionProvider, node).start.line
        function = ".".join(self.scope) or "(module)"
        code = self.module.code_for_node
        change = digest(self.file, function, self.lines[line - 1].strip(), code(node), code(replacement))
        self.occurrences[change] += 1
        mutant_id = digest(change, self.occurrences[change])[:10]
        self.mutants.append(Mutant(mutant_id, self.file, line, function, self.module, node, replacement))


def generate(path: Path) -> list[Mutant]:
    wrapper = MetadataWrapper(cst.parse_module(path.read_text(encoding="utf-8")))
    collector = Collector(path.name, wrapper.module)
    wrapper.visit(collector)
    return collector.mutants


def candidates(mutants: Iterable[Mutant], seed: int, sample: str) -> list[Mutant]:
    """The sample's half of the seeded order. A mutant's rank and half depend only on its ID and the seed."""
    ranked = {int(digest(seed, mutant.id), 16): mutant for mutant in mutants}
    return [ranked[rank] for rank in sorted(ranked) if SAMPLES[rank % len(SAMPLES)] == sample]


def draw(mutants: Iterable[Mutant], seed: int, sample: str, size: int, is_visible: Callable[[Mutant], bool]) -> list[Mutant]:
    """The first `size` visible candidates. Later ones are not classified."""
    return list(islice(filter(is_visible, candidates(mutants, seed, sample)), size))


@contextmanager
def temporary_copy(sources: Path, mutant: Mutant | None = None) -> Iterator[Path]:
    """A temporary directory with the Python files of `sources`, and the mutant in place of its original."""
    with tempfile.TemporaryDirectory(prefix="mutant-") as name:
        directory = Path(name)
        for path in sources.glob("*.py"):
            shutil.copy(path, directory)
        if mutant:
            (directory / mutant.file).write_text(mutant.source, encoding="utf-8")
        yield directory
