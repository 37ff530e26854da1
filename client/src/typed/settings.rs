//! The settings that readers, groups and queues share. Each is passed on to the method of the same name below.

/// Defines settings that go to the consumer's builder or to the policy.
macro_rules! settings {
    ($field:ident of $owner:literal: $($(#[$doc:meta])* fn $name:ident($($argument:ident: $kind:ty),*);)*) => {$(
        $(#[$doc])*
        #[doc = ""]
        #[doc = concat!("[`", $owner, "::", stringify!($name), "`](crate::consumer::", $owner, "::", stringify!($name), ") has the details.")]
        pub fn $name(mut self, $($argument: $kind),*) -> Self {
            self.plan.$field = self.plan.$field.$name($($argument),*);
            self
        }
    )*};
}

/// The settings of every kind of consumer.
macro_rules! consumer_settings {
    ($($codecs:ident).+) => {
        /// Also reads this topic, whose values have the same type. It keeps its own codec.
        pub fn also(mut self, topic: impl std::borrow::Borrow<Topic<T>>) -> Self {
            let topic: &Topic<T> = topic.borrow();
            if !self.plan.consumer.add_topic(topic.name().into()) {
                self.plan.mistake = Some("`also` cannot add a whole topic to single partitions");
            }
            self.$($codecs).+.others.push(topic.clone());
            self
        }

        /// Reads these names, patterns or partitions in place of the topics so far, with the codec of the declared topic.
        /// Nothing checks their types, so prefer [`Self::also`] for a [`Topic`].
        pub fn topics(mut self, topics: $crate::consumer::Topics) -> Self {
            self.plan.consumer = self.plan.consumer.topics(topics);
            self
        }

        settings! { consumer of "ConsumerBuilder":
            /// Sets where reading starts if no offset is committed. The default is the first record.
            fn start(at: $crate::record::Position);
            /// Sets what happens if the next offset does not exist. By default, reading continues at the nearest one.
            fn out_of_range(policy: $crate::consumer::OutOfRange);
            /// Limits the bytes that are fetched and not yet done. The default is 32 MiB.
            fn buffer_bytes(bytes: usize);
            /// Adds an interceptor, which sees each record before it is decoded.
            fn interceptor(interceptor: impl $crate::interceptor::Interceptor);
        }
    };
}

/// The settings of those that read partitions in their order: readers and groups.
macro_rules! log_settings {
    () => {
        settings! { consumer of "ConsumerBuilder":
            /// Sets where one partition starts if no offset is committed.
            fn start_at(partition: impl Into<$crate::record::TopicPartition>, at: $crate::record::Position);
            /// Stops each partition at this position. By default, reading never ends.
            fn until(end: $crate::record::Position);
            /// Fetches from replicas in the client's rack.
            fn nearest_replica(nearest: bool);
            /// Reads records that brokers have deleted from an archive.
            fn archive(archive: impl $crate::archive::ArchiveReader);
            /// Sets whether an added partition waits for the older records of its keys. The default is true.
            fn keep_key_order(keep: bool);
        }
    };
}

pub(super) use {consumer_settings, log_settings, settings};
