//! Gives a pattern that a user has written the meaning that it has in cron. The result says that meaning explicitly, so
//! stored schedules keep their ticks, and nodes of all versions agree about those of new ones.

/// In cron, both the day and the weekday must match if one of them starts with `*`, as in `0 9 */2 * MON`. A timetable
/// needs a `+` before the weekday for that.
pub(super) fn from_cron(pattern: &str) -> String {
    let mut fields: Vec<String> = pattern.split_whitespace().map(str::to_owned).collect();
    // With more than five fields, the first one is the second.
    let skipped = if fields.len() == 5 { 2 } else { 3 };
    if let Some([day, _, weekday, ..]) = fields.get_mut(skipped..) {
        let both = [day.as_str(), weekday.as_str()];
        let are_limited = both.iter().all(|field| !matches!(*field, "*" | "?"));
        if are_limited && both.iter().any(|field| field.starts_with('*')) && !weekday.starts_with('+') {
            weekday.insert(0, '+');
        }
    }
    fields.join(" ")
}
