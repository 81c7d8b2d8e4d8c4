# A job is saved when its CPU hours are used up, and continues in a batch job and in new allocations.
cp "${scenario%/*}/saved_job.py" /run/bed
is_away() { me mos ps | grep " host[23] .*saved_job"; }

# The job reopens its output in each restart.
me touch first.log
start first 1 mos up --sbatch '-t 10 -c 2' --cpu-hours 0.01 -C run -- /usr/bin/python3 /run/bed/saved_job.py
ended first 75
says "because the CPU hours are used up"
says "run: mos up --sbatch '-t 10 -c 2' --cpu-hours 0.01 --continue $PWD/run$"
is_over
echo "exhausted CPU hours save the job"

batch=$(me sbatch --parsable -N2 -o batch.log --wrap 'exec mos up --continue run --save-on-term')
progresses job
exits 127 mos up --sbatch '-t 10' --continue run
says "still running, .* in Slurm job $batch"
scancel --batch --signal=TERM "$batch"
is_over
logs batch "saved in $PWD/run.2"
echo "it continues in a batch job"

start last 1 mos up --sbatch '-t 10 -c 1' --continue run
await is_away
progresses job
me touch job.end
ended last 0
cp first.log "$D/out"
says "^2 workers ran each task once$"
is_over
echo "it continues in smaller allocations"
