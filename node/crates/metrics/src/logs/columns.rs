//! What the names and the cells of a table mean: which column has the step, whether the table is a log, and which
//! number a cell holds.

use std::borrow::Cow;

use tables::{DecimalMarks, Spelling};

/// Names of the column with the step, without capitals and punctuation. The first one that a table has is used.
const STEPS: &str = "step epoch globalstep steps epochs trainstep totaltimesteps iteration iterations iter itr \
    timesteps timestep update updates episode round generation batch";
/// What pandas calls its index.
const INDEXES: [&str; 3] = ["", "unnamed0", "index"];
/// Parts of the names of metrics, and whole words in them.
const METRIC_PARTS: &str = "loss acc reward perplexity precision recall";
const METRIC_WORDS: &str = "auc auroc f1 r2 mse mae rmse nll elbo err error score ppl bleu wer dice iou miou map psnr \
    ssim fid top1 top5 return fitness metric cer rouge rouge1 rougel ndcg mrr mcc pearson spearman exact";
/// These name a metric in a log, but are as common in settings.
const CONTEXT_WORDS: &str = "train val valid validation test eval lr";
/// A cell with one of these says to which curve its row belongs.
const PHASES: &str = "train training val valid validation dev eval evaluation test testing";

/// The header of a table.
#[derive(Default)]
pub(super) struct Columns {
    pub(super) names: Vec<String>,
    pub(super) step: Option<usize>,
    pub(super) epoch: Option<usize>,
    /// Whether the first column only numbers the rows.
    pub(super) has_index: bool,
    /// In a table with one value in each row: the columns of the metric's name and of its value.
    pub(super) pair: Option<(usize, usize)>,
}

impl Columns {
    pub(super) fn new(mut names: Vec<String>) -> Self {
        // NumPy writes the header as a comment.
        names.iter_mut().take(1).for_each(|name| *name = name.trim_start_matches(['#', ' ']).to_owned());
        while names.pop_if(|name| name.is_empty()).is_some() {}
        let plain: Vec<String> = names.iter().map(|name| plain(name)).collect();
        let find = |list: &str| list.split(' ').find_map(|wanted| plain.iter().position(|name| name == wanted));
        let step = find(STEPS);
        Self {
            step,
            epoch: find("epoch epochs"),
            has_index: plain.first().is_some_and(|name| INDEXES.contains(&name.as_str())),
            pair: find("metric tag key name").zip(find("value")),
            names,
        }
    }

    pub(super) fn has_metric(&self) -> bool {
        self.names.iter().any(|name| is_metric(name))
    }

    /// Without a step, any column but a metric may mean that the rows are samples or models.
    pub(super) fn is_of_log(&self) -> bool {
        let mut values = self.names.iter().skip(self.has_index.into());
        match self.step {
            Some(_) => self.has_metric(),
            None if self.names.iter().any(|name| name == "loss")
                && self.names.iter().any(|name| name == "val_loss") =>
            {
                true
            }
            None => {
                self.names.iter().any(|name| plain(name).contains("loss"))
                    && values.all(|name| is_metric(name) || has("learningrate time", &plain(name)))
            }
        }
    }
}

pub(super) fn has(list: &str, word: &str) -> bool {
    list.split(' ').any(|known| known.eq_ignore_ascii_case(word))
}

/// `trainer/Global Step` becomes `globalstep`, but `loss/step` is no step.
pub(super) fn plain(name: &str) -> String {
    let rest = name.split_once('/').filter(|(group, _)| has("train trainer time", group)).map_or(name, |it| it.1);
    rest.chars().filter(|letter| letter.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric())
}

pub(super) fn is_metric(name: &str) -> bool {
    is_quality(name) || name.to_lowercase().contains("val_") || words(name).any(|word| has(CONTEXT_WORDS, word))
}

/// Whether a name is that of a usual measure of a model.
pub(super) fn is_quality(name: &str) -> bool {
    let name = name.to_lowercase().replace("acce", "").replace("acco", "").replace("accum", "");
    METRIC_PARTS.split(' ').any(|part| name.contains(part)) || words(&name).any(|word| has(METRIC_WORDS, word))
}

/// Whether somebody may expect curves of a table with this name and this first line.
pub(super) fn suggests_log(file: &str, line: &str) -> bool {
    let file = file.to_lowercase();
    "log hist metric result progress curve stat score loss monitor".split(' ').any(|part| file.contains(part))
        || is_metric(line)
        || words(line).any(|word| has(STEPS, word) || has("t time", word))
}

/// A quick test that spares most lines of prose the parser.
pub(super) fn may_name_step(line: &str) -> bool {
    let line = line.to_ascii_lowercase();
    STEPS.split(' ').any(|name| line.contains(name))
}

pub(super) fn is_phase(cell: &str) -> bool {
    has(PHASES, cell)
}

/// The number in `85%` and in `tensor(0.5, device='cpu')`, with the minus sign of ASCII.
fn bare(cell: &str) -> Cow<'_, str> {
    let call = cell.split_once('(').filter(|(name, _)| has("tensor tf.tensor array", name) || name.starts_with("np."));
    let text = call.and_then(|(_, rest)| rest.split([',', ')']).next()).unwrap_or(cell).trim_end_matches(['%', ' ']);
    text.strip_prefix('\u{2212}').map_or(text.into(), |digits| format!("-{digits}").into())
}

pub(super) fn number(cell: &str, marks: DecimalMarks) -> Option<f64> {
    marks.number(&bare(cell))
}

pub(super) fn is_number(cell: &str) -> bool {
    DecimalMarks::default().is_number(&bare(cell))
}

pub(super) fn is_ambiguous(cell: &str, marks: DecimalMarks) -> bool {
    marks.spelling(&bare(cell)) == Spelling::Ambiguous
}

/// Whether a cell that is no number may be meant as one. Times and dates are not.
pub(super) fn is_unclear(cell: &str) -> bool {
    cell.trim_start_matches(|letter: char| !letter.is_alphanumeric() && !"[{\"".contains(letter))
        .starts_with(char::is_numeric)
        && !cell.contains(':')
        && cell.matches(['-', '/']).count() < 2
}

/// Whether a cell is a word, and not a flag or a missing value.
pub(super) fn is_word(cell: &str) -> bool {
    cell.starts_with(char::is_alphabetic) && !is_number(cell) && !has("na n/a none null true false", cell)
}
