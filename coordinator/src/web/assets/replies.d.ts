// The parts of the coordinator's replies that the page reads. docs/reference/http-api.md describes them.

/** Anything that a view can show. */
type Shown = import("preact").ComponentChildren;
type Numbers = Record<string, number>;
type Values = Record<string, unknown>;
/** `[step, value]`, or `[step, value, low, high]` if it stands for several steps or seeds. */
type Point = number[];
type Curves = Record<string, Point[] | undefined>;
type ResultWarnings = Record<number, string[] | undefined>;

interface Visitor {
  name: string;
  role: string;
}
interface Gpu {
  name: string;
  device: string;
  vram_bytes_total: number;
}
interface Artifact {
  kind: string;
  step: number;
  files: { name: string; bytes: number }[];
}
interface Rewards {
  reward: number;
  reward_first: number;
  eval_reward: number | null;
  eval_reward_best: number | null;
  kl: number | null;
  completion_length: number | null;
}

/** What the list of jobs and the page of a job both have. */
interface JobFacts {
  id: number;
  name: string;
  user: string;
  job_kind: string;
  phase: string;
  status: string;
  stopping?: boolean;
  private?: boolean;
  sweep: string | null;
  sweep_keys: Record<string, string>;
  pipeline?: string | null;
  agent: string | null;
  agents?: string[];
  device: string | null;
  submitted_ms: number;
  started_ms: number | null;
  ended_ms: number | null;
  gpu_ms: number;
  steps_total: number | null;
  checkpoint_step: number | null;
  tags: string[];
  note: string;
  main_score?: string;
  score_mark?: string;
  rewards?: Rewards;
  artifact?: Artifact;
  failure: { message: string } | null;
}

interface JobLine extends JobFacts {
  steps: number | null;
  loss: number | null;
  eval_loss: number | null;
  tokens_per_second: number | null;
  chosen_by?: { metric: string; value: number };
  vram_bytes_needed: number;
  waiting: string | null;
  expected_start_ms: number | null;
  expected_end_ms: number | null;
}

interface ListedJob extends JobLine {
  metrics: Numbers;
}
interface JobList {
  jobs: ListedJob[];
  total: number;
  tags: string[];
  metrics: Record<string, string>;
}

interface ResultLine extends JobLine {
  artifact: Artifact;
  result_kind: string;
  ended_ms: number;
  lineage: { base: string[]; data: string[]; parents: number[] };
}
interface ResultList {
  jobs: ResultLine[];
  total: number;
  tags: string[];
  readable_parents: number[];
  evaluated_rows: { job: number; user: string; name: string }[];
  result_warnings: ResultWarnings;
  names: Record<number, { model: string; data: string[] } | null>;
}

interface Retention {
  expires_ms: number;
  kept_by?: string;
  keep_tags: string[];
}
interface WholeJob extends JobFacts {
  recipe_json: string;
  estimate: Numbers;
  attempt: number;
  resumed_from: number | null;
  readers?: string[];
  checkpoint: unknown;
  latest?: { step: number };
  max_new_tokens?: number;
  summary?: { steps: number; rows: number; tokens_per_second: number; memory_bytes_peak: number; results?: Numbers };
  attempts: { agent: string; end: string; started_ms: number; ended_ms: number }[];
  stop?: { weights: string; reason: string };
  check?: { warnings: string[]; notes?: string[] };
  retention?: Retention;
  files_removed_ms?: number | null;
}

interface Explanation {
  summary: string;
  hint: string | null;
  expected_start_ms: number | null;
  estimate: Numbers;
  gpus: {
    agent: string;
    gpu: Gpu;
    verdict: string;
    reason: string | null;
    vram_bytes_reserved: number;
    vram_bytes_foreign: number;
    vram_bytes_needed: number;
  }[];
}
interface Plan extends Explanation {
  prospect: string;
  accepted: boolean;
  warnings: string[];
}

interface StepScores {
  step: number;
  metrics: Numbers;
}
interface SampleAnswer {
  prompt: string;
  completion: string;
  reward: number;
  rewards: Numbers;
  advantage: number | null;
}
interface JobReply {
  job: WholeJob;
  explanation: Explanation | null;
  curves: Curves;
  is_owner: boolean;
  can_read_resumed: boolean;
  scores: StepScores | null;
  evaluation: Numbers | null;
  eval_loss: number | null;
  eval_loss_best: number | null;
  tests: { job: number; data: string[]; name: string; value: number; mark: string | null }[];
  expected_end_ms: number | null;
  written_recipe_json: string | null;
  sweep_in_command: string | null;
  log: { at_ms: number; text: string }[];
  log_lines: number;
  samples: { step: number; answers: SampleAnswer[] } | null;
  weights: { latest: Artifact | null; best: Artifact | null };
  saves: { path: string; step: number }[];
  evaluates?: { job: number | null; can_read: boolean; data: string[] };
  evaluated_by: number[];
}

interface Agent {
  name: string;
  status: string;
  connected: boolean;
  temporary: boolean;
  takes_jobs: boolean;
  has_problem: boolean;
  unavailable: string | null;
  jobs: number[];
  booking: Booking;
  offer: { gpu: Gpu; vram_bytes_foreign: number };
  vram_bytes_reserved: number;
  vram_bytes_available: number;
  telemetry: {
    utilization_percent: number | null;
    celsius: number | null;
    milliwatts: number | null;
    throttled: string[];
  } | null;
}
interface Booking {
  id: number;
  user: string;
  phase: string;
  note: string;
  duration_ms: number;
  end_ms: number;
  expected_start_ms: number | null;
  waiting: string | null;
  agent: string | null;
  gpu: string | null;
  location: { host: string; device: string | null } | null;
}
interface Member {
  id: number;
  address: string;
  role: string;
  version: string;
  reachable: boolean;
  lag: number | null;
  blobs_missing: number | null;
  problem: string | null;
  problems?: { kind: string; message: string }[];
}
interface Coordinators {
  members: Member[];
  blobs_under_replicated: number;
}
interface Fleet {
  agents: Agent[];
  running: JobLine[];
  queued: JobLine[];
  queued_total: number;
  failed: JobLine[];
  coordinators: Coordinators;
  bookings: Booking[];
  pipelines: Pipeline[];
  pipelines_total: number;
}
interface Period {
  start_ms: number;
  days: number;
  time: Numbers;
}
interface Incident {
  at_ms: number;
  kind: string;
  message: string;
  jobs: number[];
}
interface AgentHistory {
  agent: string;
  since_ms: number;
  known_since_ms: number | null;
  total: Numbers;
  periods: Period[];
  incidents: Incident[];
  lacks_incidents: boolean;
}

/** A sweep or a pipeline. */
interface Group {
  name: string;
  user: string;
  phase: string;
  status: string;
  stopping?: boolean;
  ended_ms: number | null;
  expected_end: { at_ms: number; earliest_ms: number; latest_ms: number } | null;
  end_note: string | null;
}
interface Stage {
  name: string;
  phase: string;
  needs: string[];
  job: number | null;
  sweep: string | null;
  message: string | null;
  can_read: boolean;
  is_queued: boolean;
}
interface Pipeline extends Group {
  stages: Stage[];
  stage_statuses: { status: string }[];
  lost_trials: number;
  can_stop: boolean;
  submitted_ms: number;
  registered?: string;
  promotions?: { alias: string; to: number; outcome: string }[];
}

interface SweepLine extends Group {
  metric: string;
  best_value: number | null;
  best_values: Record<string, string>;
  trial_counts: Numbers;
  mean_over_seeds?: number | null;
}
interface Trial {
  job: number | null;
  status: string;
  excluded: string | null;
  values: Record<string, string>;
  results: { rung: number; value: number | null; eval_loss?: number }[];
}
interface Spread {
  n: number;
  mean: number;
  std: number | null;
}
interface Sweep extends SweepLine {
  trials: Trial[];
  trials_max: number;
  rungs: number[];
  strategy: string;
  goal: string;
  gpu_ms: number;
  best: number | null;
  tie_break?: string;
  note?: string;
  can_retry?: boolean;
  importance: [string, number][];
  seed_groups?: (Spread & { jobs: number[] })[];
  stopped_trials?: { job: number; seen: number | null }[];
}
interface SweepSettings {
  priority: number | null;
  max_concurrent: number | null;
  least_extension: number | null;
}
interface SweepReply {
  sweep: Sweep;
  ranked: number[];
  comparable: boolean;
  jobs: JobLine[];
  curves: Curves;
  warnings: string[];
  settings: SweepSettings | null;
  tests_ended: number;
}

interface Score {
  value: number;
  low?: number | null;
  high?: number | null;
  right?: number | null;
  rows?: number;
}
interface ClassScores {
  label: string;
  f1: number;
  precision: number;
  recall: number;
  support: number;
}
interface AnalysedMetric extends Score {
  name: string;
  of_verdicts: boolean;
  baselines: { name: string; value: number }[];
  label_sets?: { macro_f1: number; samples_f1: number; classes: ClassScores[] };
}
interface Labels {
  classes: ClassScores[];
  confusions: { expected: string; answer: string; count: number }[];
  no_label: number;
  no_label_answers: { answer: string; count: number }[];
}
interface Analysis {
  rows: number;
  metric: string;
  metrics: AnalysedMetric[];
  labels?: Labels;
  mark?: string;
  tools?: string;
}
interface Contrast {
  text: string;
  within_noise: boolean | null;
}
interface AnalysisReply {
  analysis: Analysis | null;
  base: Analysis | null;
  contrasts: Contrast[];
  lower_is_better: string[];
}
interface Message {
  role: unknown;
  content?: unknown;
  tool_calls?: unknown;
}
interface Span {
  text: string;
  changed: boolean;
}
interface Answer {
  answer: string;
  correct?: boolean | null;
  scores?: Numbers;
  reward?: number;
  rewards?: Numbers;
  reasoning?: string;
  messages?: Message[];
  unanswered?: string;
  ended?: string;
}
interface AnswerRow extends Answer {
  row: number;
  question: string;
  prompt?: string;
  expected?: string;
  observation?: string;
  choices?: string[];
  images?: unknown;
  references?: Record<string, string | string[]>;
  other?: Answer;
  marks: { expected?: Span[]; answer: Span[]; other: Span[] };
}
interface AnswerPage {
  rows: AnswerRow[];
  total: number;
  common: number;
  warnings: string[];
}

interface Metric {
  name: string;
  source: string;
}
interface Measurement {
  value: number;
  step: number;
  best: number;
  best_step: number;
}
interface ComparedJob {
  id: number;
  name: string;
  phase: string;
  status: string;
  values: Values;
  device: string | null;
  gpu_hours: number;
  steps: number | null;
  steps_total: number | null;
  result_step: number | null;
  metrics: Record<string, Measurement | undefined>;
}
interface SeedGroup {
  jobs: number[];
  left_out: number[];
  values: Values;
  metrics: Record<string, Spread | undefined>;
}
interface Comparison {
  metric: string;
  goal: string;
  keys: string[];
  metrics: Metric[];
  unranked: string[];
  jobs: ComparedJob[];
  groups: SeedGroup[];
}
interface Study {
  keys: string[];
  columns: string[];
  tests: Contrast[];
  configurations: { jobs: number[]; values: Values; marks?: string[]; scores: Record<string, Spread | undefined> }[];
  baselines: { name: string; evaluation: number; values: Values; marks?: string[]; scores: Numbers }[];
}
interface JobContrast extends Contrast {
  jobs: number[];
  answers_of: number[];
  metric: string;
  column: string;
  of_verdicts: boolean;
  first: Score;
  second: Score;
}
interface CompareReply {
  comparison: Comparison;
  study: Study;
  study_warnings: string[];
  columns: string[];
  contrasts: JobContrast[];
  warnings_brief: string[];
  curves: { id: number; points: Curves }[];
  result_warnings: ResultWarnings;
}

interface ModelLine {
  name: string;
  owner: string;
  aliases: Numbers;
  latest: number;
  versions: number;
  kind: string;
  base: string;
  updated_ms: number;
}
interface NamedScore {
  name: string;
  value: number;
}
interface VersionTest {
  job: number;
  data: string;
  rows: number;
  settings: string[];
  scores: NamedScore[];
  base_scores: Numbers;
  mark: string | null;
  rows_key: string | null;
  kept: boolean;
}
interface Version {
  version: number;
  aliases: string[];
  job: number | null;
  from: string;
  kind: string;
  bytes: number;
  base: string;
  validation: NamedScore[];
  tests: VersionTest[];
  registered_ms: number;
  author: string;
  note: string;
}
interface AliasMove {
  alias: string;
  from: number | null;
  to: number | null;
  user: string;
  at_ms: number;
  evidence: string[];
}
interface Model {
  name: string;
  owner: string;
  can_change: boolean;
  aliases: Numbers;
  versions: Version[];
  history: AliasMove[];
  readable_jobs: number[];
  warnings: string[];
}
