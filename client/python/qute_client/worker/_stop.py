"""SIGTERM and Ctrl-C, for a process whose run has not begun or is elsewhere."""

from collections.abc import Callable


class Stop:
    """Takes the place of a run in `_signals.stopping`, and remembers the signal."""

    def __init__(self, on_stop: Callable[[], None] = lambda: None) -> None:
        self.is_requested = False
        self._on_stop = on_stop

    def stop(self) -> None:
        self.is_requested = True
        self._on_stop()

    def abort(self) -> None:
        """The `KeyboardInterrupt` that follows does the work."""
