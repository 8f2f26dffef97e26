//! The prefixes that a node grants to every valid token, such as `user:{sub}:`.
//!
//! Invariant: no subject is granted a key of another. A subject is followed by a separator, which is escaped within it,
//! and no other rule lies within the keys that subjects can reach.

use std::fmt::Write as _;

use crate::access::tokens::Prefixes;
use crate::base::config::SyncOptions;
use crate::base::error::Error;

const SUBJECT: &str = "{sub}";

/// The rules of `--sync-read` and `--sync-write`.
pub(crate) struct Rules {
    templates: Prefixes,
    /// The characters that follow the subject in any rule.
    separators: Vec<char>,
}

/// Returns the character after the subject of a rule, if it has a subject.
fn separator_of(rule: &str) -> Result<Option<char>, String> {
    // A hash tag around the subject differs for each user.
    check_hash_tags(&rule.replace(SUBJECT, "each"))?;
    let Some((_, tail)) = rule.split_once(SUBJECT) else { return Ok(None) };
    match tail.chars().next() {
        _ if tail.contains(SUBJECT) => Err(format!("it has {SUBJECT} twice")),
        Some(separator) if separator.is_ascii_punctuation() && separator != '%' => Ok(Some(separator)),
        _ => Err(format!("a separator such as : must follow {SUBJECT}, or the user ann would reach the keys of anna")),
    }
}

/// Refuses braces that look like a placeholder. As a hash tag they would give all users the same keys.
fn check_hash_tags(rule: &str) -> Result<(), String> {
    const CLAIMS: [&str; 15] = [
        "",
        "sub",
        "subject",
        "user",
        "username",
        "preferredusername",
        "name",
        "email",
        "u",
        "o",
        "tenant",
        "org",
        "account",
        "client",
        "iss",
    ];
    for after in rule.split('{').skip(1) {
        let tag = after.split('}').next().unwrap_or_default();
        let letters = tag.to_lowercase().replace(|it: char| !it.is_alphanumeric(), "");
        if CLAIMS.contains(&letters.strip_suffix("id").unwrap_or(&letters)) {
            return Err(format!(
                "the only placeholder is {SUBJECT}; if {{{tag}}} is a hash tag that all users share, name it unlike a claim"
            ));
        }
    }
    Ok(())
}

/// Returns the text of a rule before its subject.
fn head_of(rule: &str) -> &str {
    rule.split_once(SUBJECT).map_or(rule, |(head, _)| head)
}

impl Rules {
    pub(crate) fn new(options: &SyncOptions) -> Result<Self, Error> {
        let list = |rules: &Option<String>| rules.iter().flat_map(|it| it.split(',')).map(str::to_owned).collect();
        Self::of(Prefixes { read: list(&options.sync_read), write: list(&options.sync_write), ..Prefixes::default() })
    }

    fn of(templates: Prefixes) -> Result<Self, Error> {
        let all = || templates.read.iter().chain(&templates.write);
        let mut separators = Vec::new();
        for rule in all() {
            let invalid = |why| Error::Setting(format!("the sync rule {rule}"), why);
            let Some(separator) = separator_of(rule).map_err(invalid)? else { continue };
            let head = head_of(rule);
            if let Some(other) = all().find(|other| head_of(other).starts_with(head) && head_of(other) != head) {
                return Err(invalid(format!("a user with a fitting name would reach the keys of the rule {other}")));
            }
            separators.push(separator);
        }
        Ok(Self { templates, separators })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.templates == Prefixes::default()
    }

    /// Adds the prefixes of a subject. A token without a subject gets only those of rules without one.
    pub(crate) fn grant(&self, subject: &str, prefixes: &mut Prefixes) {
        let escaped = self.escape(subject);
        let applies = |rule: &&String| !subject.is_empty() || !rule.contains(SUBJECT);
        let fill = |rule: &String| rule.replace(SUBJECT, &escaped);
        prefixes.read.extend(self.templates.read.iter().filter(applies).map(fill));
        prefixes.write.extend(self.templates.write.iter().filter(applies).map(fill));
    }

    /// Percent-encodes the separators, and the percent sign itself.
    fn escape(&self, subject: &str) -> String {
        let mut escaped = String::new();
        for character in subject.chars() {
            if character == '%' || self.separators.contains(&character) {
                // Writing into a string does not fail.
                let _ = write!(escaped, "%{:02X}", u32::from(character));
            } else {
                escaped.push(character);
            }
        }
        escaped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(write: &[&str]) -> Result<Rules, String> {
        let write = write.iter().map(ToString::to_string).collect();
        Rules::of(Prefixes { write, ..Prefixes::default() }).map_err(|why| why.to_string())
    }

    fn granted(rules: &Rules, subject: &str) -> Vec<String> {
        let mut prefixes = Prefixes::default();
        rules.grant(subject, &mut prefixes);
        prefixes.write
    }

    #[test]
    fn prefixes_of_different_subjects_never_overlap() {
        let rules = rules(&["user:{sub}:", "user:{sub}/inbox", "cart:{{sub}}"]).unwrap();
        let mut rng = fastrand::Rng::with_seed(1);
        let mut subject =
            || (0..rng.u8(..5)).filter_map(|_| rng.choice("a:/%3A}".chars().collect::<Vec<_>>())).collect();
        for _ in 0..20_000 {
            let subjects: [String; 2] = [subject(), subject()];
            let [own, foreign] = subjects.each_ref().map(|subject| granted(&rules, subject));
            let overlaps = own.iter().any(|own| foreign.iter().any(|foreign| own.starts_with(foreign)));
            assert!(subjects[0] == subjects[1] || !overlaps, "{subjects:?}");
        }
        assert_eq!(granted(&rules, "auth0|7:x")[0], "user:auth0|7%3Ax:");
        assert!(granted(&rules, "").is_empty());
    }

    #[test]
    fn rules_that_would_let_a_subject_reach_other_keys_are_refused() {
        for (list, cause) in [
            (&["user:{sub}"][..], "must follow"),
            (&["user:{sub}x"], "must follow"),
            (&["{sub}:{sub}:"], "twice"),
            (&["user:{email}:"], "only placeholder"),
            (&["{tenant}:{sub}:"], "only placeholder"),
            (&["user:{ SUB }:"], "only placeholder"),
            (&["user:{user_id}:"], "only placeholder"),
            (&["user:{sub}:", "{sub}:"], "fitting name"),
            (&["user:{sub}:", "user:public:"], "fitting name"),
        ] {
            assert!(rules(list).is_err_and(|why| why.contains(cause)), "{list:?}");
        }
        assert!(rules(&["user:{sub}:", "user:", "news:", "news:{all}:"]).is_ok());
    }
}
