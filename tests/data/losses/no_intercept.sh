start --workers --no-survive --no-intercept -L -h ${PYTHON:-$python} -c '
import multiprocessing, os, time
def task():
    print(os.getpid(), flush=True)
    while not os.path.exists("go"): time.sleep(0.02)
    os.mkdir("waiting")
    time.sleep(600)
multiprocessing.get_context("fork").Pool(1).apply(task)'
until_ok test -s out; move $(cat out) 2; touch go; lose; ends 1; says WorkerLostError
