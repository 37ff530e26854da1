import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;

/** Counts the flights of each plane, and prints each change of its state, until standard input ends. */
final class CountFlights {
  public static void main(String[] args) throws Exception {
    var text = Serdes.String();
    var builder = new StreamsBuilder();
    builder.stream("flights", Consumed.with(text, text))
        .groupBy((key, flight) -> flight.split(",")[11], Grouped.with("planes", text, text))
        .count(Materialized.as("planes"))
        .toStream()
        .mapValues(count -> count.toString())
        .to("counts", Produced.with(text, text));

    var streams = new KafkaStreams(builder.build(), Utils.loadProps(args[0]));
    streams.setStateListener((state, before) -> {
      System.out.println(state);
      if (state == KafkaStreams.State.ERROR) {
        Runtime.getRuntime().halt(1);
      }
    });
    streams.start();
    System.in.readAllBytes();
    streams.close(CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP));
  }
}
