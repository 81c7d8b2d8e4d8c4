CC = gcc

all: $(shell seq -f %g.o $(UNITS))
	cat $^ | cksum

%.o: unit.c
	$(CC) -O2 -DUNIT=$* -c -o $@ $<
