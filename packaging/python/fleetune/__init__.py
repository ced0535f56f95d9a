"""Submit jobs to a Fleetune fleet and read their results.

    fleet = fleetune.Fleet()
    job = fleet.submit("recipe.yaml", {"learning_rate": 1e-4})
    job.wait()
    steps = pandas.DataFrame(job.metrics())
    job.pull("my-adapter")

Each call runs the `fleetune` program, with the same login and the same errors as in a shell.
"""

from ._fleet import Fleet
from ._job import Job
from ._model import Model, ModelVersion
from ._program import Error, find_program
from ._sweep import Sweep

__all__ = ["Error", "Fleet", "Job", "Model", "ModelVersion", "Sweep", "find_program"]
