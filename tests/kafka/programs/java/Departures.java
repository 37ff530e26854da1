import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.BackOff;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.annotation.RetryableTopic;
import org.springframework.kafka.config.TopicBuilder;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.scheduling.annotation.EnableScheduling;

/** Passes flights on to `departed`. Those to Miami succeed at the second attempt, and cancelled ones never. */
@EnableAutoConfiguration
@EnableScheduling
class Departures {
  private final KafkaTemplate<String, String> template;

  Departures(KafkaTemplate<String, String> template) {
    this.template = template;
  }

  public static void main(String[] args) throws Exception {
    var application = SpringApplication.run(Departures.class, args);
    System.out.println("ready");
    System.in.readAllBytes();
    application.close();
  }

  @Bean
  NewTopic departed() {
    return TopicBuilder.name("departed").partitions(4)
        .config("cleanup.policy", "compact,delete").config("compression.type", "zstd").build();
  }

  @RetryableTopic(attempts = "3", backOff = @BackOff(delay = 100), numPartitions = "3")
  @KafkaListener(topics = "flights", groupId = "departures")
  void depart(ConsumerRecord<String, String> flight) {
    var fields = flight.value().split(",");
    if (fields[3].equals("NA") || fields[13].equals("MIA") && flight.topic().equals("flights")) {
      throw new IllegalStateException("not departed");
    }
    template.send("departed", flight.key(), flight.value());
  }
}
