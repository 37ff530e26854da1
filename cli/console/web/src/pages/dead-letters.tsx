// The dead letters of a topic that were not redriven yet, as `qute redrive` shows them.

import { counted } from "../format";
import { useChange, useWatch } from "../hooks";
import { Dialog, Field, Opener } from "../parts/dialog";
import { Shown } from "../parts/states";
import { numbers, Table } from "../parts/table";
import { link } from "../route";
import type { DeadLetters } from "../shapes";
import { useState, type VNode } from "../ui";

function letters({ causes }: DeadLetters): string {
  return counted(
    causes.reduce((sum, it) => sum + it.records, 0),
    "dead letter",
  );
}

interface RedriveProps {
  topic: string;
  plan: DeadLetters;
  onDone: (done: DeadLetters) => void;
  onClose: () => void;
}

function Redrive({ topic, plan, onDone, onClose }: RedriveProps): VNode {
  const [to, setTo] = useState("");
  const redriving = useChange("redrive", onDone);
  return (
    <Dialog
      title="Redrive"
      action="Redrive"
      changing={redriving}
      onSubmit={() => redriving.run({ topic, to: to.trim() || null })}
      onClose={onClose}
    >
      <p>
        This writes {letters(plan)} back, and any that have come since. All groups of their topics see them again. It
        goes on if you close this tab.
      </p>
      <Field label="To topic" placeholder="where each came from" value={to} onInput={setTo} />
    </Dialog>
  );
}

export function DeadLettersTab({ topic, isReadOnly }: { topic: string; isReadOnly: boolean }): VNode {
  const watched = useWatch("dead_letters", { topic }, { once: true });
  const [done, setDone] = useState<DeadLetters>();
  const onDone = (redriven: DeadLetters): void => {
    setDone(redriven);
    watched.retry();
  };
  return (
    <>
      {done && (
        <p class="note ok" role="status">
          Wrote {letters(done)} back.
        </p>
      )}
      <Shown watched={watched}>
        {(plan) => (
          <>
            <div class="bar status">
              <span class="grow faint">
                {letters(plan)} to redrive{plan.skipped > 0 && `, beside ${counted(plan.skipped, "other record")}`}.
              </span>
              <a class="button" href={link(["topics", topic, "records"])}>
                Show the records
              </a>
              {!isReadOnly && plan.causes.length > 0 && (
                <Opener label="Redrive">
                  {(close) => <Redrive topic={topic} plan={plan} onDone={onDone} onClose={close} />}
                </Opener>
              )}
            </div>
            <Table<DeadLetters["causes"][number]>
              name="Dead letters"
              rows={plan.causes}
              id={(it) => `${it.topic} ${it.error}`}
              empty="No dead letter waits in this topic."
              columns={[
                {
                  title: "From topic",
                  sort: (it) => it.topic,
                  cell: (it) => <a href={link(["topics", it.topic])}>{it.topic}</a>,
                },
                numbers("Records", (it) => it.records),
                { title: "Error", sort: (it) => it.error, cell: (it) => <bdi>{it.error}</bdi> },
              ]}
            />
          </>
        )}
      </Shown>
    </>
  );
}
