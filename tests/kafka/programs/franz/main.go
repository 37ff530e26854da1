// The verbs of drivers/job.py with franz-go, except for `transact`, and two more:
//
//	resume   prints the record at offset 5 of partition 0, which it asks for with a leader epoch
//	search   writes the times 2, 4, 6 and 8 to partition 0, and prints the offset of each time from 1 to 9
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

var (
	options      = map[string]string{}
	topic, group string
	ctx, _       = signal.NotifyContext(context.Background(), syscall.SIGTERM)
	codecs       = map[string]kgo.CompressionCodec{
		"gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
		"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
	}
)

func main() {
	for _, argument := range os.Args[2:] {
		name, value, _ := strings.Cut(argument, "=")
		options[name] = value
	}
	topic, group = options["topic"], options["group"]
	map[string]func(){
		"produce": produce, "consume": consume, "resume": resume, "search": search,
		"create": create, "describe": describe, "delete": remove,
	}[os.Args[1]]()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func connect(settings ...kgo.Opt) *kgo.Client {
	settings = append(settings, kgo.SeedBrokers(strings.Split(options["bootstrap"], ",")...), kgo.DefaultProduceTopic(topic))
	if codec, ok := codecs[options["codec"]]; ok {
		settings = append(settings, kgo.ProducerBatchCompression(codec))
	}
	if token, ok := options["token"]; ok {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(must(os.ReadFile("ca.pem")))
		login := plain.Auth{User: "any", Pass: token}.AsMechanism()
		settings = append(settings, kgo.DialTLSConfig(&tls.Config{RootCAs: roots}), kgo.SASL(login))
	}
	if options["protocol"] == "consumer" {
		settings = append(settings, kgo.ServerSideBalancer())
	}
	return must(kgo.NewClient(settings...))
}

func produce() {
	client := connect()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		key, value, _ := strings.Cut(lines.Text(), "\t")
		client.Produce(ctx, kgo.KeyStringRecord(key, value), func(_ *kgo.Record, err error) { check(err) })
	}
	check(client.Flush(ctx))
}

func printRecord(record *kgo.Record) {
	fmt.Printf("%d\t%d\t%s\t%s\n", record.Partition, record.Offset, record.Key, record.Value)
}

func logRebalance(kind string) func(context.Context, *kgo.Client, map[string][]int32) {
	return func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
		line := "% Group " + kind
		for _, partition := range partitions[topic] {
			line += fmt.Sprintf(" [%d]", partition)
		}
		fmt.Fprintln(os.Stderr, line)
	}
}

func consume() {
	// A callback replaces the client's own commit before a revocation.
	revoked := func(ctx context.Context, client *kgo.Client, partitions map[string][]int32) {
		if err := client.CommitMarkedOffsets(ctx); err != nil {
			log.Print(err)
		}
		logRebalance("revoke")(ctx, client, partitions)
	}
	client := connect(kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.AutoCommitMarks(),
		kgo.OnPartitionsAssigned(logRebalance("assign")), kgo.OnPartitionsRevoked(revoked),
		kgo.OnPartitionsLost(logRebalance("revoke")))
	defer client.Close()
	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		fetches.EachError(func(_ string, _ int32, err error) { log.Print(err) })
		client.MarkCommitRecords(fetches.Records()...)
		fetches.EachRecord(printRecord)
	}
}

func resume() {
	start := map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().At(5).WithEpoch(0)}}
	fetches := connect(kgo.ConsumePartitions(start)).PollRecords(ctx, 1)
	check(fetches.Err())
	fetches.EachRecord(printRecord)
}

func search() {
	client := connect(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	at := func(ms int64) *kgo.Record { return &kgo.Record{Timestamp: time.UnixMilli(ms)} }
	check(client.ProduceSync(ctx, at(2), at(4), at(6)).FirstErr())
	check(client.ProduceSync(ctx, at(8)).FirstErr())
	for ms := int64(1); ms <= 9; ms++ {
		found := must(kadm.NewClient(client).ListOffsetsAfterMilli(ctx, ms, topic))
		check(found.Error())
		fmt.Println(found[topic][0].Offset)
	}
}

func create() {
	admin := kadm.NewClient(connect())
	must(admin.CreateTopic(ctx, 3, -1, map[string]*string{"retention.ms": kadm.StringPtr("3600000")}, topic))
	fmt.Println(strings.Join(must(admin.ListTopics(ctx)).Names(), "\n"))
}

func describe() {
	admin := kadm.NewClient(connect())
	listed, sum := 0, int64(0)
	if _, ok := must(admin.ListGroups(ctx))[group]; ok {
		listed = 1
	}
	described := must(admin.Lag(ctx, group))[group]
	check(described.Error())
	for _, lag := range described.Lag.Sorted() {
		sum += lag.End.Offset - lag.Lag
	}
	fmt.Println(listed, described.State, len(described.Members), sum)
}

func remove() {
	admin := kadm.NewClient(connect())
	must(admin.DeleteGroup(ctx, group))
	must(admin.DeleteTopic(ctx, topic))
}
