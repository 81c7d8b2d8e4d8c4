"""Usage: tables.py TASKS. Each task reads a table, fits a model and writes its predictions."""

import hashlib
import sys
import tempfile
from pathlib import Path

import numpy
import pandas
from joblib import Parallel, delayed
from sklearn.ensemble import RandomForestClassifier


def predict(source, seed):
    table = pandas.read_csv(source)
    model = RandomForestClassifier(20, random_state=seed)
    model.fit(table[::2], table[::2].sum(axis=1) % 3)
    result = source.with_name(f"{seed}.csv")
    table.assign(prediction=model.predict(table)).to_csv(result)
    return result


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        source = Path(directory, "input.csv")
        values = numpy.random.default_rng(1).integers(1000, size=(30_000, 10))
        pandas.DataFrame(values).to_csv(source, index=False)
        tasks = (delayed(predict)(source, seed) for seed in range(int(sys.argv[1])))
        for result in Parallel(-1)(tasks):
            print(hashlib.sha256(result.read_bytes()).hexdigest())
