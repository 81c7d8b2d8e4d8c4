"""What a family of programs gives to the runner, and what a run yields."""

from collections.abc import Callable
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Program:
    """A command, and how to run it.

    Under mos, $GATE names a directory. At the moment of the failure, a process changes to
    its subdirectory NODE, and waits until $GATE/open exists. NODE is the server on which
    it runs, or 0 for any server with guests. Neither step is an effect that mos must keep.
    """

    # The contents of the files in its working directory, by name. The first is the script.
    files: dict
    command: list
    # Those of mosrun.
    options: list
    # The status of a native run. Any other shows a mistake in the script.
    status: int
    # "none", or what happens to the server: "kill", or "pause" to stop it for a while.
    failure: str = "none"
    # Variables for both runs, and further ones for the native run. In the values,
    # "{directory}" stands for the working directory.
    environment: dict = field(default_factory=dict)
    native_environment: dict = field(default_factory=dict)
    # Home reports so little memory that mos places all workers on the servers.
    has_small_home: bool = False
    # Otherwise it is a pipe.
    has_output_file: bool = False
    # The line of standard output that shows that the program has done all its work.
    last_line: str = "finished"
    # normalize(lines, has_loss) returns what is deterministic in an output's lines.
    normalize: Callable = lambda lines, has_loss: lines
    # Whether a line may be written again after a loss.
    may_repeat: Callable = lambda line: False


@dataclass
class Outcome:
    # Negative for a signal, and None if the program has hung.
    status: "int | None"
    # The lines of stdout, stderr and each file that the program has created, by name.
    outputs: dict
    # After a hang, the remaining processes.
    processes: list
    was_remote: bool
    # A server has been lost while it had guests.
    has_loss: bool
