// One page of pipelines, newest first.
import { pipelineTable } from "./pipeline-table.js";
import { startList } from "./tables.js";

startList("pipelines", pipelineTable, "No pipeline yet. `fleetune pipeline FILE` starts one.");
