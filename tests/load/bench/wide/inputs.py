"""The sizes and keys of the loads."""

import random
import string
from dataclasses import dataclass


@dataclass(frozen=True)
class Inputs:
    """The seed 0 gives round sizes. Others give inputs that no code was tuned to."""

    seed: int
    #: The length of a turn.
    seconds: float

    def vary(self, nominal: int) -> int:
        """Returns a number within a quarter of `nominal`, and always the same one."""
        return round(nominal * random.Random(f"{self.seed} {nominal}").uniform(0.75, 1.25)) if self.seed else nominal

    @property
    def prefix(self) -> str:
        if not self.seed:
            return "key:"
        chance = random.Random(self.seed)
        words = ("".join(chance.choices(string.ascii_lowercase, k=chance.randint(2, 9))) for _ in range(chance.randint(1, 4)))
        return "".join(word + chance.choice(":-._") for word in words)

    def key(self, number: int) -> str:
        return f"{self.prefix}{number:012}"

    @property
    def any_key(self) -> str:
        """redis-benchmark replaces the placeholder with twelve digits."""
        return f"{self.prefix}__rand_int__"

    def value(self, size: int) -> str:
        return "".join(random.Random(self.seed).choices(string.ascii_letters, k=size))
