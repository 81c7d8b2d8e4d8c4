"""Cases: a value for each dimension. Draws, parses and shrinks them."""

import random
from types import SimpleNamespace

MAX_DRAWS = 10_000


class Space:
    """dimensions maps each name to the weights of its values, the simplest first.

    conflicts(values) yields the reasons why a case cannot be compared. A case is a dict
    from names to values.
    """

    def __init__(self, dimensions, conflicts):
        self.dimensions, self.conflicts = dimensions, conflicts
        self.simplest = {name: next(iter(it)) for name, it in dimensions.items()}

    def conflict(self, case):
        return next(self.conflicts(SimpleNamespace(**case)), None)

    def show(self, case):
        """Omits the simplest values, except that of the first dimension."""
        return " ".join(
            f"{name}={case[name]}"
            for index, name in enumerate(self.dimensions)
            if index == 0 or case[name] != self.simplest[name]
        )

    def parse_choices(self, text):
        """Parses "NAME=VALUE,VALUE NAME=VALUE". Raises ValueError."""
        choices = {}
        for word in text.split():
            name, _, values = word.partition("=")
            if name not in self.dimensions:
                raise ValueError(f"{word}: no such dimension; see --dimensions")
            choices[name] = values.split(",")
            if not set(choices[name]) <= set(self.dimensions[name]):
                known = ", ".join(self.dimensions[name])
                raise ValueError(f"{word}: the values are {known}")
        return choices

    def parse(self, text):
        """The inverse of show(). Raises ValueError."""
        case = dict(self.simplest)
        for name, values in self.parse_choices(text).items():
            if len(values) > 1:
                raise ValueError(f"a case has only one value for {name}")
            case[name] = values[0]
        if reason := self.conflict(case):
            raise ValueError(f"this case is excluded: {reason}")
        return case

    def draw(self, seed, index, choices):
        """Raises ValueError if no case has the values that choices permits."""
        generator = random.Random(f"{seed}/{index}")
        for _ in range(MAX_DRAWS):
            if case := self.try_draw(generator, choices):
                return case
        raise ValueError("all cases with these values are excluded")

    def try_draw(self, generator, choices):
        """A conflict is resolved in the later dimension, so the earlier keeps its weights."""
        case = dict(self.simplest)
        for name, weights in self.dimensions.items():
            values = [
                value
                for value in choices.get(name, weights)
                if not self.conflict({**case, name: value})
            ]
            if not values:
                return None
            case[name] = generator.choices(values, [weights[it] for it in values])[0]
        return case

    def shrink(self, case, fails):
        """Returns a case that fails, and in which no single value could be simplified."""
        tried = [case]

        def attempt(changes):
            nonlocal case
            simpler = {**case, **changes}
            if simpler not in tried and not self.conflict(simpler):
                tried.append(simpler)
                if fails(simpler):
                    case = simpler

        def unusual():
            return [it for it in case if case[it] != self.simplest[it]][::-1]

        # Most values do not matter, and each run that still hangs is slow.
        names = unusual()
        for start in range(0, len(names), 3):
            attempt({it: self.simplest[it] for it in names[start : start + 3]})
        previous = None
        while case != previous:
            previous = case
            for name in unusual():
                for value in self.dimensions[name]:
                    attempt({name: value})
                    if value == case[name]:
                        break
        return case
