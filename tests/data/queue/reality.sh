job=$(mosrun --detach -2 -m600 sleep 1000); until_ok at_node $job 2; move $job home
reserved() { mosq --json listall $1 | tr -d ' \n' | grep -qF "[[\"$(address $2)\",1]]"; }
until_ok reserved $job 1
mosbatch -q -2 -m600 true; mosq abort $job; mosq wait

same "$(mosrun -q head -c 9000000 /dev/zero | mosrun -q cat | cat | mosrun -q wc -c)" 9000000

# A write to a terminal that has hung up must not end a batch job.
python3 -c 'import os, pty, subprocess
master, slave = pty.openpty(); os.close(master)
subprocess.run(["mosbatch", "-2", "head", "-c", "9000000", "/dev/zero"], stdout=slave, check=True)' || fail hangup
