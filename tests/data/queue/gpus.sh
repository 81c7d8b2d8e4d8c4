echo gpus 4,7 >>$(etc 2)/batch.conf; mos at 2 mossetpe
echo out-of-order 9 >$(etc 1)/queue.conf
until_ok mosbatch --gpus 1 true
submit() { mosbatch --detach --output $1 --gpus $2 sh -c 'echo $CUDA_VISIBLE_DEVICES $ROCR_VISIBLE_DEVICES; exec sleep 1000'; }
a=$(submit a 1); until_ok test -s a
b=$(submit b 1); until_ok test -s b
c=$(MOSIX_ROOT=$MOS_PLAYGROUND/node-2 submit c 1); until_ok says GPUs mosq why
mosbatch -q -2 true || fail "a job without GPUs"
mosq abort $b; until_ok test -s c
same "$(cat a b c)" "4 4 7 7 7 7"
says "no node .* 3 GPU" mosbatch --gpus 3 true || fail "too many GPUs"
mosq abort $a; mosq abort $c 2; mosq wait; mos at 2 mosq wait
