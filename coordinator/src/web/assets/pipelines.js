// The list of pipelines.
import { mountList } from "./group-list.js";
import { pipelineTable } from "./pipeline-table.js";

mountList("pipelines", pipelineTable, "No pipeline yet. `fleetune pipeline FILE` starts one.");
