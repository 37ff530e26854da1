//! `qute context ...` as `clap` reads it.

use clap::Subcommand;
use qute_client::Bootstrap;

use crate::text::context_name::check_name;

/// `qute context ...`
#[derive(Debug, Subcommand)]
#[command(
    after_help = "Order of precedence: -b, --context, QUTE_BOOTSTRAP, QUTE_CONTEXT, the current context, 127.0.0.1:7700.\n\
                        The contexts are in the file $QUTE_CONTEXTS, else qute/contexts.toml in $XDG_CONFIG_HOME \
                        (~/.config)."
)]
pub enum ContextCommand {
    /// Save a cluster's brokers as a named context; the first context becomes current
    Add {
        /// Name of the context: 1 to 64 of A-Z a-z 0-9 . _ -
        #[arg(value_parser = check_name)]
        name: String,
        /// Bootstrap brokers; one is enough
        #[arg(value_name = "HOST:PORT,..")]
        brokers: Bootstrap,
        /// Make it current
        #[arg(long = "use")]
        take_into_use: bool,
        /// If the context exists, replace its brokers
        #[arg(long)]
        replace: bool,
    },
    /// Set the current context, which commands use by default
    Use {
        /// Name of the context
        #[arg(required_unless_present = "none", conflicts_with = "none")]
        name: Option<String>,
        /// Use no context
        #[arg(long)]
        none: bool,
    },
    /// List the saved clusters
    List,
    /// Show the bootstrap brokers in effect and their source
    Show {
        /// Show this context, not the current one
        name: Option<String>,
    },
    /// Remove a context; the cluster itself is not affected
    Remove {
        /// Name of the context
        name: String,
    },
}

#[cfg(test)]
mod tests {
    use crate::args::tests::assert_usage_errors;

    #[test]
    fn wrong_values_are_usage_errors() {
        assert_usage_errors(&[
            &["context"],
            &["context", "add"],
            &["context", "add", "prod"],
            &["context", "add", "a b", "h:1"],
            &["context", "add", "prod", "h:x"],
            &["context", "use"],
            &["context", "use", "prod", "--none"],
            &["context", "remove"],
        ]);
    }
}
