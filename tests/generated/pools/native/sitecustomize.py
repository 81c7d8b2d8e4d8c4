"""Makes Python see a machine with $NATIVE_CPUS CPUs. Shares no code with the hook of mos."""

import os

COUNT = int(os.environ["NATIVE_CPUS"])
exists = os.path.exists

os.cpu_count = lambda: COUNT
os.sched_getaffinity = lambda pid: set(range(COUNT))
# loky would apply the quota of a container.
os.path.exists = lambda it: not str(it).startswith("/sys/fs/cgroup/cpu") and exists(it)
