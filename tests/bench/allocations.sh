#!/bin/sh
# Usage, as root: allocations.sh MOS single|lines|joblib...
# Runs jobs under mos up --sbatch, as an ordinary user of a private Slurm with a time limit of two
# minutes. For "joblib", PYTHON must have joblib and dask-jobqueue. A row may be repeated, and its
# sides then alternate.
set -eu
beds=$(realpath "${0%/*}/../data/beds")
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
mkdir "$scratch/bin"
"$1" --install "$scratch/bin" >/dev/null
shift
PART=figures ROWS=$* unshare --net --mount --pid --fork --kill-child --mount-proc \
    sh "$beds/sshd.sh" "$scratch" "$beds/up_sbatch.sh"
