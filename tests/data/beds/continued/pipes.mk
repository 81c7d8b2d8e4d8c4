# Each recipe has data in its pipes while it waits for a stage of gates.py.
SUMS = $(foreach stage,0 1 2 3,$(stage)-a.sum $(stage)-b.sum)
GATE = python3 -c 'import gates, shutil, sys; gates.compute_until_open(int(sys.argv[1][0])); \
	shutil.copyfileobj(sys.stdin, sys.stdout)'

all: $(SUMS)
	cat $^

%.sum:
	{ echo $@; seq 300000; } | $(GATE) $@ | gzip -9n | md5sum >$@
