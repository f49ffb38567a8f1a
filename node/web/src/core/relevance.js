// Which metrics and parameters come first on all screens. `node/crates/api/src/job/relevance.rs` has the same rules for
// the command line, and `tests/support/relevance.json` tests both. Pure functions.

import { byName } from './format.js';

const LOSS = /loss|error|perplexity|latency|^rank_|(^|[^a-z])(r?mse|mae|mape|[wc]er|fid|nll|ppl)($|[^a-z])/;
const SCORE =
  /accuracy|score|reward|precision|recall|(^|[^a-z])(acc|auc|auroc|f1|top1|map|m?iou|dice|r2|bleu|return)($|[^a-z])/;
const SPEED = /runtime|per_sec|throughput|latency|duration|(^|[^a-z])(time|fps|flos)($|[^a-z])/;
const COUNTER = /(^|\/)(epochs?|steps?|global_step|iter(ation)?s?)$/;
const WELL_KNOWN = `model model_name_or_path dataset lr learning_rate batch_size per_device_train_batch_size
  epochs num_train_epochs opt optimizer weight_decay seed`.split(/\s+/);
/** Where a run writes, or what it is called. That differs in every run, and explains no result. */
const PLACES = ['output_dir', 'out_dir', 'logging_dir', 'log_dir', 'save_dir', 'run_name'];
const METRIC_KINDS = ['HeldOutScore', 'Score', 'HeldOutLoss', 'TrainingScore', 'Loss', 'Other', 'Speed', 'Counter'];
const PARAM_KINDS = ['WellKnown', 'Other', 'Place'];

/** @type {(column: string) => string} */
const withoutKind = (column) => column.replace(/^(metric|last|min|max|param):/, '');

/**
 * -1 for the name of a loss, 1 for that of a score, and otherwise 0. It only orders things, and says nothing to users.
 * @param {string} column a name, or a column such as `metric:loss`
 * @returns {number}
 */
export function direction(column) {
  const name = withoutKind(column).toLowerCase();
  // A search of scikit-learn logs `std_test_score`, `mean_score_time` and `rank_test_score`.
  if (/(^|[^a-z])std($|[^a-z])|_time$/.test(name)) return 0;
  return LOSS.test(name) ? -1 : Number(SCORE.test(name));
}

/**
 * @param {string} column
 * @returns {string} one of `METRIC_KINDS`
 */
export function metricKind(column) {
  const name = withoutKind(column).toLowerCase();
  if (COUNTER.test(name)) return 'Counter';
  if (SPEED.test(name) && !name.includes('loss')) return 'Speed';
  if (!direction(name)) return 'Other';
  const isHeldOut = /val|test/.test(name);
  if (direction(name) < 0) return isHeldOut ? 'HeldOutLoss' : 'Loss';
  if (isHeldOut) return 'HeldOutScore';
  return name.includes('train') ? 'TrainingScore' : 'Score';
}

/**
 * Sorts metrics so that results come first, and among them those of the validation. Speeds and counters come last.
 * @type {(one: string, other: string) => number}
 */
export const byImportance = (one, other) =>
  METRIC_KINDS.indexOf(metricKind(one)) - METRIC_KINDS.indexOf(metricKind(other));

/**
 * `batch_size` for `--batch-size`, for `+data.batch_size=8` and for `data/batch_size`.
 * @type {(word: string) => string}
 */
const keyOf = (word) =>
  word
    .split('=')[0]
    .split(/[./:]/)
    .at(-1)
    .replace(/^[-+]+/, '')
    .replaceAll('-', '_');

/**
 * @param {string} column
 * @returns {string} one of `PARAM_KINDS`
 */
export function paramKind(column) {
  const key = keyOf(withoutKind(column));
  return WELL_KNOWN.includes(key) ? 'WellKnown' : PLACES.includes(key) ? 'Place' : 'Other';
}

/** @type {(one: string, other: string) => number} */
export const byParamKind = (one, other) => PARAM_KINDS.indexOf(paramKind(one)) - PARAM_KINDS.indexOf(paramKind(other));

/**
 * Sorts the parameters of one job: those that differ from another job, those that its command has, the well-known
 * ones, and then the others. Those without a value come last.
 * @param {[string, unknown][]} params pairs of name and value
 * @param {string[]} command
 * @param {string[]} varied names
 * @returns {[string, unknown][]}
 */
export function sortedParams(params, command, varied = []) {
  const options = command.flatMap((word) => word.split(' ')).filter((word) => /[-=]/.test(word));
  const given = new Set(options.map(keyOf));
  const rank = ([name, value]) => [varied.includes(name), given.has(keyOf(name)), value !== null, true].indexOf(true);
  return params.toSorted(
    (one, other) => rank(one) - rank(other) || byParamKind(one[0], other[0]) || byName(one[0], other[0]),
  );
}
