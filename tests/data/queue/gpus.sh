echo gpus 4,7 >>$(etc 2)/batch.conf; mos at 2 mossetpe
echo out-of-order 9 >$(etc 1)/queue.conf
until_ok mosbatch --gpus 1 true
submit() { mosbatch --detach --output $1 --gpus $2 sh -c 'echo $CUDA_VISIBLE_DEVICES $ROCR_VISIBLE_DEVICES; exec sleep 1000'; }
a=$(submit a 1); until_ok test -s a
b=$(submit b 1); until_ok test -s b
c=$(MOSIX_ROOT=$MOS_PLAYGROUND/node-2 submit c 1); until_ok says GPUs mosq why
mosbatch -q -2 true || fail "a job without GPUs"
mosq abort $b; until_ok test -s c
same "$(cat a b c)" "4 7 7"
says "no node .* 3 GPU" mosbatch --gpus 3 true || fail "too many GPUs"
mosq abort $a; mosq abort $c 2; mosq wait; mos at 2 mosq wait

# The caller's variables do not refer to the reserved devices.
seen() { mosbatch -2 "$@" env | grep -E '_VISIBLE_DEVICES|_DEVICE_ORDER' | sort | cut -d= -f2; }
echo gpus GPU-0123456789abcdef >>$(etc 2)/batch.conf
same "$(CUDA_VISIBLE_DEVICES=5 CUDA_DEVICE_ORDER=FASTEST_FIRST seen --gpus 1)" "0 GPU-0123456789abcdef"
echo gpus 4,7 >>$(etc 2)/batch.conf
stop_mosd 2; start_mosd 2 env CUDA_VISIBLE_DEVICES=7,8; until_ok mosbatch -2 true
same "$(seen) $(CUDA_VISIBLE_DEVICES=5 seen) $(seen --gpus 1 | tail -1)" "7,8 5 7"
