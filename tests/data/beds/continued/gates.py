"""Lets a scenario stop a job in the middle of its tasks."""

from pathlib import Path


def compute_until_open(stage):
    """Creates reached.STAGE, and computes until open.STAGE exists. Stage 0 is always open."""
    while stage and not Path(f"open.{stage}").exists():
        Path(f"reached.{stage}").touch()
        sum(range(10_000_000))
