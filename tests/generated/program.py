"""What a family of programs gives to the runner, and what a run yields."""

from collections.abc import Callable
from dataclasses import dataclass, field

# What can happen to a server. It is killed; stopped for a while ("pause"), or for a while
# and then killed ("hang"); or its packets are dropped for a while ("outage") or for good.
LOSSES = "kill", "pause", "hang", "outage", "cut"
NETWORK_FAILURES = "outage", "cut"
SLOW_FAILURES = "pause", "hang", *NETWORK_FAILURES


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
    # The status of a native run. Any other shows a mistake in the script. None permits all.
    status: "int | None"
    # "none", one of LOSSES, "drain": the guests are frozen, and thawed on another server,
    # or "restart": the job exits with a checkpoint, and continues from that.
    failure: str = "none"
    # Variables for both runs, and further ones for the native run. In the values,
    # "{directory}" stands for the working directory, and "{tools}" for the family's tools.
    environment: dict = field(default_factory=dict)
    native_environment: dict = field(default_factory=dict)
    # Home reports so little memory that mos places all workers on the servers.
    has_small_home: bool = False
    # The working directory is on a filesystem of isolation.DISK_BYTES.
    has_small_disk: bool = False
    # A killed server is started again for the next program, instead of a new playground.
    restarts_server: bool = False
    # Otherwise it is a pipe.
    has_output_file: bool = False
    # The start of a command line that runs the program, or mosrun, from outside the job.
    launcher: list = field(default_factory=list)
    # A command that runs natively before the program.
    preparation: "list | None" = None
    # A command that runs natively after a loss, and must leave the native run's files.
    second_command: "list | None" = None
    # Given the names of the lost processes: whether it handles that, and so must not
    # fail, and the files that must be complete even if it fails.
    must_finish: Callable = lambda lost: False
    required_files: Callable = lambda lost: []
    # The line of standard output that shows that the program has done all its work.
    last_line: str = "finished"
    # normalize(lines, has_loss) returns what is deterministic in an output's lines.
    normalize: Callable = lambda lines, has_loss: lines
    # Whether a line may be written again after a loss.
    may_repeat: Callable = lambda line: False
    # Whether a line of standard output is a result. Even a run that fails may print only native ones.
    is_result: Callable = lambda line: False
    # Texts that no notice of mosrun may contain.
    forbidden_notices: list = field(default_factory=list)

    @property
    def needs_isolation(self):
        # A checkpoint warns of the files that other programs have in /dev/shm.
        return self.has_small_disk or self.failure in (*NETWORK_FAILURES, "restart")


@dataclass
class Outcome:
    # Negative for a signal, and None if the program has hung.
    status: "int | None"
    # The lines of stdout, stderr and each file that the program has created, by name.
    # Files whose names start with a period are left out.
    outputs: dict
    # After a hang, the remaining processes.
    processes: list
    was_remote: bool
    # A server has been lost while it had guests.
    has_loss: bool
    # That of Program.second_command.
    second: "Outcome | None" = None
