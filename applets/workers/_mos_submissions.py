"""Counts the tasks that a Pool has been given, for the total in its reports of progress."""

from __future__ import annotations

import functools
from _thread import get_ident
from _weakref import ref
from collections import deque
from contextlib import suppress

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType
    from typing import Any

    from _mos_warden import Progress, Work

# Taking their length runs none of the program's code.
SIZED = [list, tuple, range, str, bytes, set, frozenset, dict, deque]
SIZED += [type({}.keys()), type({}.values()), type({}.items())]


class Submissions:
    """Counts the tasks that a Pool has been given. Each job is in the pool's cache before it is counted."""

    def __init__(self, progress: Progress, cache: Any) -> None:
        self.progress, self.cache = progress, ref(cache)
        self.singles = self.mapped = self.unanswered = 0
        # The expected tasks of each imap whose input has not ended, and of each thread's next one.
        self.streams: dict[int, int | None] = {}
        self.announced: dict[int, int] = {}

    def on_stream(self, key: int) -> None:
        size = self.streams[key] = self.announced.get(get_ident())
        self.on_map(size or 0)

    def on_map(self, tasks: int) -> None:
        self.mapped += tasks
        self.wake()

    def wake(self) -> None:
        """It takes no lock, which a signal could leave held. So short a write is atomic."""
        if self.progress.on_new_work() and (cache := self.cache()) is not None:
            with suppress(OSError):
                cache.notifier._writer.send(None)

    def survey(self) -> Work:
        finished, singles = self.progress.count, self.singles
        total = singles + self.mapped
        if None in list(self.streams.values()):
            return None, singles
        # A task that cannot be pickled has no result.
        if not self.cache() and finished == self.progress.count:
            self.unanswered = total - finished
        return total - self.unanswered, singles


def count_maps(module: ModuleType) -> None:
    init_map, set_length = module.MapResult.__init__, module.IMapIterator._set_length

    @functools.wraps(init_map)
    def init_and_count(self: Any, /, *args: object, **kwargs: object) -> None:
        init_map(self, *args, **kwargs)
        if given := getattr(self._cache, "mos_submissions", None):
            # The chunk size may be any float.
            with suppress(ValueError, OverflowError):
                given.on_map(int(self._number_left))

    @functools.wraps(set_length)
    def count_and_set_length(self: Any, length: int) -> None:
        if given := getattr(self._cache, "mos_submissions", None):
            given.mapped += length - (given.streams.get(self._job) or 0)
            given.streams.pop(self._job, None)
            given.wake()
        set_length(self, length)

    def announcing(imap: Callable[..., object]) -> Callable[..., object]:
        @functools.wraps(imap)
        def announce_and_imap(self: Any, /, *args: Any, **kwargs: Any) -> object:
            given = getattr(self._cache, "mos_submissions", None)
            named = dict(zip(("func", "iterable", "chunksize"), args), **kwargs)
            items, chunk = named.get("iterable", ()), named.get("chunksize", 1)
            is_sized = any(type(items) is it for it in SIZED)
            if not given:
                return imap(self, *args, **kwargs)
            if is_sized and type(chunk) is int and chunk > 0:
                with suppress(OverflowError):  # A range can be longer than any list.
                    given.announced[get_ident()] = -(-len(items) // chunk)
            try:
                return imap(self, *args, **kwargs)
            finally:
                given.announced.pop(get_ident(), None)

        return announce_and_imap

    module._PoolCache.mos_submissions = None
    module.MapResult.__init__ = init_and_count
    module.IMapIterator._set_length = count_and_set_length
    module.Pool.imap = announcing(module.Pool.imap)
    module.Pool.imap_unordered = announcing(module.Pool.imap_unordered)
