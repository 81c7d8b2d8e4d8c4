"""The stored rounds of the published figures, which belong to one build and one machine."""

import json
import statistics
from dataclasses import asdict, dataclass, field
from pathlib import Path

FILE = Path(__file__).with_name("results.json")
ROUNDS = 3


def number(value):
    """Two significant digits, and more only before the point."""
    if abs(value) >= 10 or value == 0:
        return f"{value:,.0f}"
    return f"{value:#.2g}".rstrip(".")


def markdown(table):
    """The first row has the headings."""
    heading, *rows = table
    first, *others = (f"| {' | '.join(it)} |\n" for it in [heading, *rows])
    return "".join([first, "|---" * len(heading) + "|\n", *others])


@dataclass
class Results:
    build: str
    machine: str
    # The figures of each round, by the name of the measurement.
    rounds: dict = field(default_factory=dict)

    @staticmethod
    def load():
        return Results(**json.loads(FILE.read_text()))

    def save(self):
        """Writes one line for each measurement."""
        fields = asdict(self)
        rounds = fields.pop("rounds").items()
        lines = ",\n".join(
            f"{json.dumps(name)}: {json.dumps(it)}" for name, it in rounds
        )
        new = FILE.with_suffix(".new")
        new.write_text(f'{json.dumps(fields)[:-1]}, "rounds": {{\n{lines}\n}}}}\n')
        new.replace(FILE)

    def add(self, name, figures):
        rounded = {key: float(f"{it:.4g}") for key, it in figures.items()}
        self.rounds.setdefault(name, []).append(rounded)

    def count(self, name):
        return len(self.rounds.get(name, []))

    def values(self, name, figure):
        if self.count(name) < ROUNDS:
            raise LookupError(f"{name} has {self.count(name)} of {ROUNDS} rounds")
        return [it[figure] for it in self.rounds[name]]

    def has(self, name, figure):
        return all(figure in it for it in self.rounds.get(name, []))

    def median(self, name, figure):
        return number(statistics.median(self.values(name, figure)))

    def with_range(self, name, figure):
        values = self.values(name, figure)
        low, high = number(min(values)), number(max(values))
        return self.median(name, figure) + (f" ({low} to {high})" * (low != high))
