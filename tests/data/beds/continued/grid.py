"""A grid search with one stage for each depth."""

from gates import compute_until_open
from sklearn import datasets, ensemble, model_selection


def score(model, features, labels):
    compute_until_open(model.max_depth - 4)
    return model.score(features, labels)


features, labels = datasets.make_classification(1000, 20, random_state=0)
search = model_selection.GridSearchCV(
    ensemble.RandomForestClassifier(40, random_state=0),
    {"max_depth": range(4, 8)},
    scoring=score,
    cv=4,
    n_jobs=-1,
    refit=False,
)
print(search.fit(features, labels).cv_results_["mean_test_score"])
