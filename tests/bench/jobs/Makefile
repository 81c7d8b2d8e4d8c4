all: $(shell seq -f %g.o $(UNITS))
	cat $^ | cksum

%.o: unit.c
	gcc -O2 -DUNIT=$* -c -o $@ $<
