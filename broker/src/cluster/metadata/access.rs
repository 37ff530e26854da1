//! Users, rules and quotas, as `__cluster` keeps them: every broker decides by its own copy.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use qute_env::collections::HashSet;
use qute_proto::access::{Resource, decide};
use qute_proto::internal::{self, ChangeAccessCommand};
use qute_proto::v1::{self, AccessRule, ErrorCode, Operation, ResourceKind};
use ring::digest::{SHA256, digest};

/// Rules, and users, at most: every broker keeps all of them.
const ENTRIES_MAX: usize = 10_000;
const NAME_BYTES_MAX: usize = 255;
const TOKEN_BYTES: usize = 32;
/// Rotated tokens of one user. Several are kept, because a call that is repeated rotates twice.
const FORMER_TOKENS_MAX: usize = 8;

/// The SHA-256 of a token. Tokens are random, so nobody finds one by trying.
pub type TokenHash = [u8; 32];

/// A user who calls with a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// What the token is compared with.
    pub token_hash: TokenHash,
    /// When the token ends, in Unix milliseconds. 0: never.
    pub expires_ms: u64,
    /// Rotated tokens and their ends, the latest end first.
    pub former_tokens: Vec<(TokenHash, u64)>,
}

impl User {
    /// When the token with this hash ends, which can be past; `None`: it is not this user's.
    #[must_use]
    pub fn end_of(&self, token: &TokenHash) -> Option<u64> {
        self.tokens()
            .find(|(it, _)| it == token)
            .map(|(_, end_ms)| end_ms)
    }

    /// Whether this is the hash of a token that has not ended.
    #[must_use]
    pub fn accepts(&self, token: &TokenHash, now_ms: u64) -> bool {
        self.end_of(token).is_some_and(|end_ms| now_ms < end_ms)
    }

    fn tokens(&self) -> impl Iterator<Item = (TokenHash, u64)> {
        let end_ms = if self.expires_ms == 0 {
            u64::MAX
        } else {
            self.expires_ms
        };
        std::iter::once((self.token_hash, end_ms)).chain(self.former_tokens.iter().copied())
    }

    /// `present` is the user of this name until now.
    fn from_wire(user: &internal::User, present: Option<&Self>) -> Result<Self, v1::Error> {
        let hash =
            |bytes: &[u8]| TokenHash::try_from(bytes).map_err(|_| invalid("a hash has 32 bytes"));
        let stored = user
            .former_tokens
            .iter()
            .map(|it| Ok((hash(&it.token_hash)?, it.expires_ms)));
        let mut former_tokens: Vec<_> = stored.collect::<Result<_, v1::Error>>()?;
        let rotated = present
            .filter(|_| user.overlap_until_ms > 0)
            .into_iter()
            .flat_map(Self::tokens);
        former_tokens
            .extend(rotated.map(|(hash, end_ms)| (hash, end_ms.min(user.overlap_until_ms))));
        former_tokens.sort_by_key(|(_, end_ms)| Reverse(*end_ms));
        former_tokens.truncate(FORMER_TOKENS_MAX);
        Ok(Self {
            token_hash: hash(&user.token_hash)?,
            expires_ms: user.expires_ms,
            former_tokens,
        })
    }
}

/// Who may do what.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessTable {
    /// By name.
    pub users: BTreeMap<String, User>,
    /// In the order in which they were added.
    pub rules: Vec<AccessRule>,
    /// By principal.
    pub quotas: BTreeMap<String, v1::Quota>,
}

impl AccessTable {
    /// Whether a caller may do this.
    #[must_use]
    pub fn allows(&self, principal: &str, operation: Operation, resource: Resource<'_>) -> bool {
        decide(&self.rules, principal, operation, resource).0
    }

    /// What a caller may use: a quota of its own, or that of all others.
    #[must_use]
    pub fn quota(&self, principal: &str) -> Option<&v1::Quota> {
        self.quotas.get(principal).or_else(|| self.quotas.get("*"))
    }

    /// The user whose token has this hash.
    #[must_use]
    pub fn user_of(&self, token: &TokenHash, now_ms: u64) -> Option<&str> {
        let mut found = self
            .users
            .iter()
            .filter(|(_, user)| user.accepts(token, now_ms));
        found.next().map(|(name, _)| name.as_str())
    }

    /// The table after a change.
    ///
    /// # Errors
    /// The change is not allowed.
    pub fn changed(&self, change: &ChangeAccessCommand) -> Result<Self, v1::Error> {
        let mut next = self.clone();
        for name in &change.remove_users {
            next.users.remove(name);
        }
        for user in &change.add_users {
            let user_of_name = User::from_wire(user, next.users.get(&user.name))?;
            check_name("a user", &user.name)?;
            next.users.insert(user.name.clone(), user_of_name);
        }
        let removed: HashSet<&AccessRule> = change.remove_rules.iter().collect();
        next.rules.retain(|rule| !removed.contains(rule));
        let kept = self.rules.iter().filter(|rule| !removed.contains(rule));
        let mut present: HashSet<&AccessRule> = kept.collect();
        for rule in &change.add_rules {
            check_rule(rule)?;
            if present.insert(rule) {
                next.rules.push(rule.clone());
            }
        }
        for quota in &change.set_quotas {
            check_name("a quota's principal", &quota.principal)?;
            let is_limit = |limit: u64| limit > 0;
            let limits = [
                quota.bytes_in_per_second,
                quota.bytes_out_per_second,
                quota.partitions_per_hour,
            ];
            match limits.into_iter().any(is_limit) {
                true => next.quotas.insert(quota.principal.clone(), quota.clone()),
                false => next.quotas.remove(&quota.principal),
            };
        }
        let sizes = [next.rules.len(), next.users.len(), next.quotas.len()];
        if sizes.into_iter().any(|size| size > ENTRIES_MAX) {
            return Err(invalid(&format!(
                "there can be {ENTRIES_MAX} users, and as many rules and quotas"
            )));
        }
        Ok(next)
    }
}

fn invalid(text: &str) -> v1::Error {
    v1::Error::new(ErrorCode::InvalidArgument, text)
}

fn check_name(what: &str, name: &str) -> Result<(), v1::Error> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        return Err(invalid(&format!(
            "{what} has a name of 1 to {NAME_BYTES_MAX} bytes without control characters"
        )));
    }
    Ok(())
}

fn check_rule(rule: &AccessRule) -> Result<(), v1::Error> {
    check_name("a rule's principal", &rule.principal)?;
    match rule.kind() {
        ResourceKind::Topic | ResourceKind::Group if rule.name.is_empty() && !rule.is_prefix => {
            Err(invalid("a rule names a topic or a group"))
        }
        ResourceKind::Topic | ResourceKind::Group | ResourceKind::Cluster => Ok(()),
        ResourceKind::Unspecified => Err(invalid("a rule is for a topic, a group or the cluster")),
    }
}

/// The hash of a token.
#[must_use]
pub fn hash(token: &str) -> TokenHash {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, token.as_bytes()).as_ref());
    hash
}

/// A token that nobody can guess.
#[must_use]
pub fn new_token() -> String {
    let random: [u8; TOKEN_BYTES] = qute_env::random::random();
    random.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {

    use std::slice;

    use super::*;

    #[test]
    fn user_is_known_by_his_token_until_it_ends() {
        let token = new_token();
        let mut table = AccessTable::default();
        let add = |name: &str, expires_ms| ChangeAccessCommand {
            add_users: vec![qute_proto::internal::User {
                name: name.to_owned(),
                token_hash: hash(&token).to_vec().into(),
                expires_ms,
                ..Default::default()
            }],
            ..ChangeAccessCommand::default()
        };
        table = table.changed(&add("alice", 100)).unwrap();
        assert_eq!(table.user_of(&hash(&token), 99), Some("alice"));
        assert_eq!(table.user_of(&hash(&token), 100), None);
        assert_eq!(table.user_of(&hash("other"), 99), None);
        assert!(table.changed(&add("", 0)).is_err());
        let remove = ChangeAccessCommand {
            remove_users: vec!["alice".to_owned()],
            ..ChangeAccessCommand::default()
        };
        table = table.changed(&remove).unwrap();
        assert_eq!(table.user_of(&hash(&token), 99), None);
    }

    #[test]
    fn rotated_tokens_are_valid_until_their_overlap_ends() {
        let rotate = |table: &AccessTable, token: &str, overlap_until_ms| {
            let user = internal::User {
                name: "alice".to_owned(),
                token_hash: hash(token).to_vec().into(),
                overlap_until_ms,
                ..Default::default()
            };
            table
                .changed(&ChangeAccessCommand {
                    add_users: vec![user],
                    ..Default::default()
                })
                .unwrap()
        };
        let valid = |table: &AccessTable, now_ms| {
            ["a", "b", "c"].map(|it| table.user_of(&hash(it), now_ms).is_some())
        };
        let mut table = AccessTable::default();
        for (token, until_ms) in [("a", 0), ("b", 100), ("c", 200)] {
            table = rotate(&table, token, until_ms);
        }
        assert_eq!(valid(&table, 99), [true, true, true]);
        assert_eq!(
            valid(&table, 100),
            [false, true, true],
            "no overlap is prolonged"
        );
        assert_eq!(valid(&table, 200), [false, false, true]);
        assert_eq!(
            valid(&rotate(&table, "d", 0), 0),
            [false; 3],
            "a replacement ends all"
        );
        for number in 0..20 {
            table = rotate(&table, &number.to_string(), 300 + number);
        }
        assert_eq!(table.users["alice"].former_tokens.len(), FORMER_TOKENS_MAX);
    }

    #[test]
    fn change_is_allowed_as_a_whole_and_rules_stand_there_once() {
        let rule = |kind: ResourceKind, name: &str| AccessRule {
            principal: "alice".to_owned(),
            kind: kind.into(),
            name: name.to_owned(),
            ..AccessRule::default()
        };
        let add = |rules: &[AccessRule]| ChangeAccessCommand {
            add_rules: rules.to_vec(),
            ..ChangeAccessCommand::default()
        };
        let mut table = AccessTable::default();
        let fine = rule(ResourceKind::Topic, "t");
        for wrong in [
            rule(ResourceKind::Topic, ""),
            rule(ResourceKind::Unspecified, "t"),
        ] {
            assert!(table.changed(&add(&[fine.clone(), wrong])).is_err());
        }
        table = table.changed(&add(&[fine.clone(), fine.clone()])).unwrap();
        table = table.changed(&add(slice::from_ref(&fine))).unwrap();
        assert_eq!(table.rules.len(), 1, "once");
        let remove = ChangeAccessCommand {
            remove_rules: vec![fine],
            ..ChangeAccessCommand::default()
        };
        table = table.changed(&remove).unwrap();
        assert!(table.rules.is_empty());
    }
}
