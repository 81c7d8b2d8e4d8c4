says cluster-sync-submit-cmd snakemake --help || skip "snakemake with the cluster-sync executor"
mkdir profile; cp "$PROFILE" profile/config.yaml
cat >Snakefile <<'END'
rule all:
    input: "a.txt", "b.txt"
rule part:
    output: "{name}.txt"
    shell: "echo {wildcards.name} >{output}"
rule broken:
    output: "broken"
    shell: "false"
END
snakemake --profile profile && mosq wait --check || fail workflow
same "$(cat a.txt b.txt; result)" "a b exited:0 exited:0"
! snakemake --profile profile broken || fail "a failed rule went unnoticed"
