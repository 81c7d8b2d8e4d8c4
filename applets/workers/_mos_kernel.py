"""In a kernel of `mos jupyter`, updates the default pool size before each cell, and says if there is no cluster.

It also adds the magic command %mos.
"""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import ModuleType
    from typing import Any

# The argv[0] of applets::jupyter::recount.
RECOUNT = "mos-recount"
TIMEOUT_SECONDS = 5


class Kernel:
    def __init__(self, mos: str, failure: "str | None") -> None:
        """failure says why the kernel does not run under mosrun."""
        self.mos, self.failure, self.last_notice = mos, failure, ""

    def before_cell(self, *_: object) -> None:
        json, subprocess = map(
            sys.modules["_mos_hook"].standard, ["json", "subprocess"]
        )
        command = [RECOUNT, self.failure] if self.failure else [RECOUNT]
        try:
            output = subprocess.check_output(
                command,
                executable=self.mos,
                stdin=subprocess.DEVNULL,
                timeout=TIMEOUT_SECONDS,
            )
            state = json.loads(output)
        except (OSError, ValueError, subprocess.SubprocessError) as error:
            state = {
                "variables": {},
                "notice": f"cannot count the cluster's CPUs: {error}",
            }
        os.environ.update(state["variables"])
        if state["notice"] and state["notice"] != self.last_notice:
            print("mos:", state["notice"], file=sys.stderr, flush=True)
        self.last_notice = state["notice"]


def watch(line: str) -> None:
    """Show the kernel's tasks and workers here, and keep that up to date. "%mos off" stops the updates."""
    __import__("_mos_notebook").watch(line.strip())


def patch_shell(module: "ModuleType") -> None:
    # Another kernel that a cell starts is not one of ours.
    kernel = Kernel(
        os.environ.pop("MOS_KERNEL"), os.environ.pop("MOS_KERNEL_FAILURE", None)
    )
    init_events = module.ZMQInteractiveShell.init_events
    init_magics = module.ZMQInteractiveShell.init_magics

    def init_and_register(self: "Any") -> None:
        init_events(self)
        self.events.register("pre_run_cell", kernel.before_cell)

    def init_and_add(self: "Any") -> None:
        init_magics(self)
        self.register_magic_function(watch, magic_name="mos")

    module.ZMQInteractiveShell.init_events = init_and_register
    module.ZMQInteractiveShell.init_magics = init_and_add


PATCHES: "dict[str, Callable[[ModuleType], None]]" = {"ipykernel.zmqshell": patch_shell}
