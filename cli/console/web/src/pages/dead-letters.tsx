// The dead letters of a topic that were not redriven yet, as `qute redrive` shows them.

import { counted } from "../format";
import { useWatch } from "../hooks";
import { Shown } from "../parts/states";
import { Name, numbers, Table } from "../parts/table";
import { link } from "../route";
import type { Cause, DeadLetters } from "../shapes";
import { useState, type VNode } from "../ui";
import { letters, Redrive, Redriven } from "./redrive";

/** The row that sums up the causes for which the plan has no room. */
const OTHER_ERRORS = "(other errors)";

export function DeadLettersTab({ topic, isReadOnly }: { topic: string; isReadOnly: boolean }): VNode {
  const watched = useWatch("dead_letters", { topic }, { once: true });
  const [chosen, choose] = useState<Cause | "all">();
  const [done, setDone] = useState<DeadLetters>();
  const onDone = (redriven: DeadLetters): void => {
    setDone(redriven);
    watched.retry();
  };
  const readers = Object.entries(watched.data?.groups ?? {});
  const dialog = { topic, onDone, onClose: () => choose(undefined) };
  return (
    <>
      {done && <Redriven {...done} />}
      <Shown watched={watched}>
        {({ causes, skipped }) => (
          <>
            <div class="bar status">
              <span class="grow faint">
                {letters(causes)} to redrive{skipped > 0 && `, beside ${counted(skipped, "other record")}`}.
              </span>
              <a class="button" href={link(["topics", topic, "records"])}>
                Show the records
              </a>
              {!isReadOnly && causes.length > 0 && <button onClick={() => choose("all")}>Redrive all</button>}
            </div>
            {chosen === "all" && (
              <Redrive {...dialog} selection={{}} readers={readers}>
                This writes {letters(causes)} back, and any that have come since.
              </Redrive>
            )}
            {typeof chosen === "object" && (
              <Redrive
                {...dialog}
                selection={{ origins: [chosen.topic], errors: [chosen.error] }}
                readers={readers.filter(([origin]) => origin === chosen.topic)}
              >
                This writes {letters([chosen])} of <bdi>{chosen.topic}</bdi> back, and any that have come since with the
                same error: <bdi class="mono">{chosen.error}</bdi>
              </Redrive>
            )}
            <Table<Cause>
              name="Dead letters"
              rows={causes}
              id={(it) => `${it.topic} ${it.error}`}
              empty="No dead letter waits in this topic."
              columns={[
                {
                  title: "From topic",
                  sort: (it) => it.topic,
                  cell: (it) => <Name text={it.topic} href={link(["topics", it.topic])} />,
                },
                numbers("Records", (it) => it.records),
                { title: "Error", class: "prose", sort: (it) => it.error, cell: (it) => <bdi>{it.error}</bdi> },
                {
                  title: "First",
                  cell: (it) => (
                    <a href={link(["topics", topic, "records", ...it.first.split(":")])}>
                      {it.first.replace(":", " / ")}
                    </a>
                  ),
                },
                {
                  title: "",
                  class: "tight",
                  cell: (it) =>
                    !isReadOnly &&
                    it.error !== OTHER_ERRORS && <button onClick={() => choose(it)}>Redrive these</button>,
                },
              ]}
            />
          </>
        )}
      </Shown>
    </>
  );
}
