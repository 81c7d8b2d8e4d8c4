# A profile for Snakemake 8 or later that runs each job through mosbatch(1). The workflow's
# directory and Snakemake itself must have the same paths on all nodes.
#
#     pip install snakemake-executor-plugin-cluster-sync
#     install -D -m644 snakemake.yaml ~/.config/snakemake/mos/config.yaml
#     snakemake --profile mos
executor: cluster-sync
cluster-sync-submit-cmd: >-
  mosbatch -q --threads {threads} -m {resources.mem_mb} --gpus {resources.gpu} </dev/null
jobs: 100
latency-wait: 60
default-resources:
  - mem_mb=0
  - gpu=0
