import java.io.DataOutputStream;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.security.DigestOutputStream;
import java.security.MessageDigest;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayDeque;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.TimeoutException;
import java.util.function.Predicate;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.Config;
import org.apache.kafka.clients.admin.ConfigEntry.ConfigSource;
import org.apache.kafka.clients.admin.ListGroupsOptions;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.connect.mirror.DefaultConfigPropertyFilter;
import org.apache.kafka.connect.mirror.DefaultGroupFilter;
import org.apache.kafka.connect.mirror.DefaultTopicFilter;
import org.apache.kafka.connect.mirror.IdentityReplicationPolicy;
import org.apache.kafka.connect.mirror.MirrorClientConfig;
import org.apache.kafka.connect.mirror.MirrorMakerConfig;
import org.apache.kafka.connect.mirror.MirrorSourceConnector;
import org.apache.kafka.connect.mirror.SourceAndTarget;

/**
 * Checks that MirrorMaker has copied all that its settings select: see "Moving from Kafka" in docs/KAFKA.md.
 *
 * <p>The two clusters give a record different offsets, so it compares contents. It writes nothing.
 */
final class CheckCopy {
  private final Cluster source;
  private final Cluster target;
  private final DefaultTopicFilter topics = new DefaultTopicFilter();
  private final DefaultGroupFilter groups = new DefaultGroupFilter();
  private final DefaultConfigPropertyFilter configs = new DefaultConfigPropertyFilter();
  private final Map<TopicPartition, Partition> partitions = new HashMap<>();
  private boolean isComplete = true;

  public static void main(String[] args) throws Exception {
    if (args.length != 1) {
      refuse("Usage: java -cp 'KAFKA/libs/*' CheckCopy.java mirror.properties");
    }
    var settings = new MirrorMakerConfig(Utils.propsToStringMap(Utils.loadProps(args[0])));
    var flows = settings.clusterPairs().stream()
        .filter(it -> Boolean.parseBoolean(settings.originalsStrings().get(it + ".enabled"))).toList();
    if (flows.size() != 1) {
      refuse(args[0] + " must enable exactly one direction, but has " + flows);
    }
    var check = new CheckCopy(settings, flows.get(0));
    check.run();
    System.out.println(check.isComplete ? "The copy is complete." : "The copy is NOT complete.");
    System.exit(check.isComplete ? 0 : 1);
  }

  private static void refuse(String reason) {
    System.err.println(reason);
    System.exit(2);
  }

  private CheckCopy(MirrorMakerConfig settings, SourceAndTarget flow) {
    source = new Cluster(settings.clientConfig(flow.source()));
    target = new Cluster(settings.clientConfig(flow.target()));
    var selection = settings.connectorBaseConfig(flow, MirrorSourceConnector.class);
    topics.configure(selection);
    groups.configure(selection);
    configs.configure(selection);
  }

  private void run() throws Exception {
    if (source.admin.describeCluster().clusterId().get().equals(target.admin.describeCluster().clusterId().get())) {
      refuse("Both bootstrap.servers lead to the same cluster.");
    }
    var policy = new IdentityReplicationPolicy();
    var names = source.admin.listTopics().names().get().stream().filter(it -> !policy.isMM2InternalTopic(it)).toList();
    var selected = select("topics", names, it -> topics.shouldReplicateTopic(it) && !policy.isInternalTopic(it));
    expect(!selected.isEmpty(), "the settings select no topic");
    var copied = target.admin.listTopics().names().get();
    for (var topic : selected) {
      if (expect(copied.contains(topic), "topic %s is missing", topic)) {
        checkTopic(topic);
      }
    }
    var listed = source.admin.listGroups(ListGroupsOptions.forConsumerGroups()).all().get();
    for (var group : select("groups", listed.stream().map(it -> it.groupId()).toList(), groups::shouldReplicateGroup)) {
      checkGroup(group);
    }
    for (var partition : partitions.values()) {
      expect(source.end(partition.id) == partition.sourceEnd, "%s still gets records", partition.id);
    }
  }

  /** Names what the settings leave out, since no problem would ever be reported for it. */
  private static List<String> select(String noun, List<String> names, Predicate<String> isSelected) {
    var others = names.stream().filter(isSelected.negate()).sorted().toList();
    if (!others.isEmpty()) {
      System.out.printf("%s that are not copied: %s%n", noun, String.join(", ", others));
    }
    return names.stream().filter(isSelected).sorted().toList();
  }

  private boolean expect(boolean condition, String problem, Object... values) {
    if (!condition) {
      System.out.println("problem: " + problem.formatted(values));
      isComplete = false;
    }
    return condition;
  }

  private void checkTopic(String topic) throws Exception {
    var original = source.config(topic);
    checkConfigs(topic, original, target.config(topic));
    int count = source.consumer.partitionsFor(topic).size();
    int copied = target.consumer.partitionsFor(topic).size();
    if (!expect(count == copied, "topic %s has %d partitions instead of %d", topic, copied, count)) {
      return;
    }
    var policy = original.get("cleanup.policy").value();
    var total = new Tally();
    for (int number = 0; number < count; number++) {
      var id = new TopicPartition(topic, number);
      var partition = new Partition(id, policy.contains("compact"), source.end(id), target.end(id));
      partitions.put(id, partition);
      var tally = compare(partition, 0, 0);
      expect(tally.missing < 0, "%s lacks the record of offset %d", id, tally.missing);
      expect(tally.surplus == 0 || !policy.equals("compact"), "%s has %d keys too many", id, tally.surplus);
      total.add(tally);
    }
    var unit = policy.contains("compact") ? "keys" : "records";
    System.out.printf("topic %s: %d %s, and %d more in the copy%n", topic, total.same, unit, total.surplus);
  }

  private void checkConfigs(String topic, Config original, Config copy) {
    for (var entry : original.entries()) {
      var name = entry.name();
      // These decide what is deleted, so the defaults of brokers count too, which MirrorMaker does not copy.
      boolean counts = entry.source() == ConfigSource.DYNAMIC_TOPIC_CONFIG
          || List.of("cleanup.policy", "retention.ms", "retention.bytes").contains(name);
      if (counts && configs.shouldReplicateConfigProperty(name)) {
        var value = copy.get(name) == null ? null : copy.get(name).value();
        expect(Objects.equals(value, entry.value()), "topic %s has %s=%s instead of %s", topic, name, value, entry.value());
      }
    }
  }

  private void checkGroup(String group) throws Exception {
    var offsets = source.offsets(group);
    var copies = target.offsets(group);
    // A trial run on the target leaves offsets where the group has read nothing in the source.
    copies.keySet().forEach(it -> offsets.putIfAbsent(it, 0L));
    offsets.keySet().retainAll(partitions.keySet());
    if (offsets.isEmpty()) {
      return;
    }
    var members = source.admin.describeConsumerGroups(List.of(group)).all().get().get(group).members();
    expect(members.isEmpty(), "group %s still has members", group);
    var total = new Tally();
    for (var id : offsets.keySet()) {
      var partition = partitions.get(id);
      var copy = copies.get(id);
      if (copy == null) {
        // MirrorMaker translates no offset of an empty partition.
        expect(partition.targetEnd == 0, "group %s has no offset for %s", group, id);
      } else if (expect(copy <= partition.targetEnd, "group %s is beyond the end of %s", group, id)) {
        var tally = compare(partition, offsets.get(id), copy);
        expect(tally.missing < 0, "group %s would skip offset %d of %s", group, tally.missing, id);
        total.add(tally);
      }
    }
    System.out.printf("group %s: %d to read, and %d to read again%n", group, total.same, total.surplus);
  }

  private Tally compare(Partition partition, long sourceStart, long targetStart) throws Exception {
    source.open(partition.id, sourceStart, partition.sourceEnd);
    target.open(partition.id, targetStart, partition.targetEnd);
    return partition.isCompacted ? compareKeys(sourceStart > 0) : compareRecords();
  }

  /** The copy needs all records in their order. It has more if some were sent twice, or have expired in the source. */
  private Tally compareRecords() throws Exception {
    var tally = new Tally();
    var wanted = source.next();
    for (var found = target.next(); found != null; found = target.next()) {
      if (wanted != null && wanted.content.equals(found.content)) {
        tally.same++;
        wanted = source.next();
      } else {
        tally.surplus++;
      }
    }
    tally.missing = wanted == null ? -1 : wanted.offset;
    return tally;
  }

  /**
   * Each cluster compacts at its own times, so only the last record of a key counts. A reader that has read earlier records
   * needs the deletions too.
   */
  private Tally compareKeys(boolean needsDeletions) throws Exception {
    var tally = new Tally();
    var copies = target.lastOfEachKey();
    for (var wanted : source.lastOfEachKey().values()) {
      var found = copies.remove(wanted.key);
      if (found == null ? wanted.hasValue || needsDeletions : !found.content.equals(wanted.content)) {
        tally.missing = wanted.offset;
      } else if (wanted.hasValue) {
        tally.same++;
      }
    }
    tally.surplus = copies.values().stream().filter(Fingerprint::hasValue).count();
    return tally;
  }

  private record Partition(TopicPartition id, boolean isCompacted, long sourceEnd, long targetEnd) {}

  private static final class Tally {
    long same;
    long surplus;
    /** The source's offset of a record that the copy lacks, or -1. */
    long missing = -1;

    void add(Tally other) {
      same += other.same;
      surplus += other.surplus;
    }
  }

  /** The content is a hash of the timestamp, the key, the value and the headers. */
  private record Fingerprint(long offset, ByteBuffer key, boolean hasValue, UUID content) {
    static Fingerprint of(ConsumerRecord<byte[], byte[]> record) throws Exception {
      var digest = MessageDigest.getInstance("SHA-256");
      var out = new DataOutputStream(new DigestOutputStream(OutputStream.nullOutputStream(), digest));
      out.writeLong(record.timestamp());
      write(out, record.key(), record.value());
      for (var header : record.headers()) {
        write(out, header.key().getBytes(StandardCharsets.UTF_8), header.value());
      }
      var hash = ByteBuffer.wrap(digest.digest());
      var key = record.key() == null ? null : ByteBuffer.wrap(record.key());
      return new Fingerprint(record.offset(), key, record.value() != null, new UUID(hash.getLong(), hash.getLong()));
    }

    private static void write(DataOutputStream out, byte[] key, byte[] value) throws Exception {
      for (var field : Arrays.asList(key, value)) {
        out.writeInt(field == null ? -1 : field.length);
        out.write(field == null ? new byte[0] : field);
      }
    }
  }

  /** Reads one range of offsets at a time. */
  private static final class Cluster {
    final Admin admin;
    final KafkaConsumer<byte[], byte[]> consumer;
    private final ArrayDeque<ConsumerRecord<byte[], byte[]>> fetched = new ArrayDeque<>();
    private TopicPartition partition;
    private long end;

    Cluster(MirrorClientConfig settings) {
      admin = Admin.create(settings.adminConfig());
      var reading = new HashMap<>(settings.consumerConfig());
      reading.putAll(Map.of(
          "key.deserializer", "org.apache.kafka.common.serialization.ByteArrayDeserializer",
          "value.deserializer", "org.apache.kafka.common.serialization.ByteArrayDeserializer",
          "isolation.level", "read_committed",
          "auto.offset.reset", "earliest",
          "allow.auto.create.topics", false,
          "enable.auto.commit", false,
          "fetch.max.wait.ms", 10));
      consumer = new KafkaConsumer<>(reading);
    }

    Config config(String topic) throws Exception {
      var resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
      return admin.describeConfigs(List.of(resource)).all().get().get(resource);
    }

    Map<TopicPartition, Long> offsets(String group) throws Exception {
      var offsets = new HashMap<TopicPartition, Long>();
      for (var it : admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata().get().entrySet()) {
        if (it.getValue() != null) {
          offsets.put(it.getKey(), it.getValue().offset());
        }
      }
      return offsets;
    }

    /** Unlike the consumer's end, this one includes the records behind an open transaction. */
    long end(TopicPartition id) throws Exception {
      return admin.listOffsets(Map.of(id, OffsetSpec.latest())).partitionResult(id).get().offset();
    }

    void open(TopicPartition partition, long start, long end) {
      this.partition = partition;
      this.end = end;
      fetched.clear();
      consumer.assign(List.of(partition));
      consumer.seek(partition, start);
    }

    /** Returns null at the end of the range. */
    Fingerprint next() throws Exception {
      var deadline = Instant.now().plusSeconds(60);
      while (fetched.isEmpty() && consumer.position(partition) < end) {
        if (Instant.now().isAfter(deadline)) {
          throw new TimeoutException(partition + " gives no records: it is offline, or a transaction is open");
        }
        fetched.addAll(consumer.poll(Duration.ofMillis(100)).records(partition));
      }
      var record = fetched.poll();
      return record == null || record.offset() >= end ? null : Fingerprint.of(record);
    }

    Map<ByteBuffer, Fingerprint> lastOfEachKey() throws Exception {
      var last = new HashMap<ByteBuffer, Fingerprint>();
      for (var record = next(); record != null; record = next()) {
        last.put(record.key, record);
      }
      return last;
    }
  }
}
