"""Lets all workers train the trials of `Trainer.hyperparameter_search`. Only the main worker has Optuna's study.

The others need a trial before they can make its model and join the run. So it is sent in the run's status, as
`Session.search`.
"""

from __future__ import annotations

import inspect
import json
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NoReturn

from transformers import Trainer
from transformers.hyperparameter_search import ALL_HYPERPARAMETER_SEARCH_BACKENDS, default_hp_search_backend
from transformers.trainer_utils import BestRun, HPSearchBackend, default_compute_objective

from paceline._base import advice, environment
from paceline._base.process import logger
from paceline._step.session import Session
from paceline.errors import InvalidArgument, Unavailable

if TYPE_CHECKING:
    from optuna import Trial


_JOIN_SECONDS = 10.0  # Seconds that a new phase waits for a worker. The start of the run has its own deadline.


def announce(trial: Trial, session: Session) -> None:
    """Call it once the trial has all its parameters, and before the training joins the run."""
    session.share_search(trial=[trial.params, trial.number] if hasattr(trial, "params") else None)


def search(
    trainer: Trainer,
    session: Session,
    original: Callable[..., BestRun | list[BestRun]],
    *args: object,
    **kwargs: object,
) -> BestRun | list[BestRun]:
    options = inspect.signature(Trainer.hyperparameter_search).bind(trainer, *args, **kwargs).arguments
    if session.settings.policy and options.get("n_trials") != 1:
        raise InvalidArgument(
            f"hyperparameter_search trains several models, but under {advice.SERVER_OPTION} the servers hold one",
            f"leave {advice.SERVER_OPTION} out",
        )
    backend = HPSearchBackend(options.get("backend") or default_hp_search_backend())
    if session.settings.is_main_now:
        if backend != HPSearchBackend.OPTUNA:
            logger.warning(
                "paceline: this search takes only the main worker. With backend='optuna', all workers train each trial"
            )
        best = original(*args, **kwargs)
        runs = [[run.run_id, run.objective] for run in (best if isinstance(best, list) else [best])]
        session.share_search(trial=None, ended_before=_next_training(session), best=runs)
        return best
    if backend != HPSearchBackend.OPTUNA:
        _stay_out()
    trainer.hp_search_backend, trainer.hp_name = backend, options.get("hp_name")
    trainer.hp_space = options.get("hp_space") or ALL_HYPERPARAMETER_SEARCH_BACKENDS[backend]().default_hp_space
    trainer.compute_objective = options.get("compute_objective") or default_compute_objective
    best = _follow(trainer, session)
    trainer.hp_search_backend = None
    return best if isinstance(options.get("direction"), list) and len(options["direction"]) > 1 else best[0]


def _follow(trainer: Trainer, session: Session) -> list[BestRun]:
    """Trains the main worker's trials. It returns only if the main script trains again after its search."""
    import optuna

    trials: dict[str, optuna.trial.FixedTrial] = {}
    while not session.settings.is_main_now:
        try:
            news = json.loads(_ask_run(session))
            if trials and news.get("ended_before") == _next_training(session):
                runs = [BestRun(name, objective, trials[name].params) for name, objective in news["best"]]
                return runs or _stay_out()
            trial = optuna.trial.FixedTrial(dict(news["trial"][0]), int(news["trial"][1]))
            trainer.hp_space(trial)  # This checks the peer's values.
        except (AttributeError, LookupError, TypeError, ValueError, OverflowError, RecursionError):
            _stay_out()
        trials[str(trial.number)] = trial
        trainer.train(trial=trial)
    raise Unavailable(
        "the search has lost its main worker, which had Optuna's study",
        "give the study a storage, and start a new run",
    )


def _next_training(session: Session) -> int:
    training = session.setup.phase.training
    return training + 1 if session.has_joined else training


def _ask_run(session: Session) -> Any:
    deadline = time.monotonic() + _JOIN_SECONDS
    while time.monotonic() < deadline:
        try:
            status = environment.ask_for_status(session.settings)
        except Unavailable:
            status = {}
        batching = status.get("batching")
        if batching and batching["training"] >= _next_training(session):
            return batching["search"] if batching["training"] == _next_training(session) else None
        if status.get("phase") == "starting":
            deadline = time.monotonic() + _JOIN_SECONDS
        time.sleep(0.1)  # The run does not announce a new status.
    return None


def _stay_out() -> NoReturn:
    logger.warning("paceline: this worker cannot follow the main worker's search, and stays out")
    raise SystemExit(0)
