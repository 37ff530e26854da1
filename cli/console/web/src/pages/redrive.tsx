// Writes dead letters back: all, those with one cause, or one record.

import { counted } from "../format";
import { useChange } from "../hooks";
import { Dialog, Field } from "../parts/dialog";
import { Message } from "../parts/states";
import type { DeadLetters, Selection } from "../shapes";
import { useState, type Children, type VNode } from "../ui";

const GROUPS_NAMED_MAX = 20;

export function letters(causes: DeadLetters["causes"]): string {
  return counted(
    causes.reduce((sum, it) => sum + it.records, 0),
    "dead letter",
  );
}

interface Props {
  topic: string;
  selection: Selection;
  /** The topics that the letters came from, each with its groups. */
  readers?: [string, string[]][];
  onDone: (done: DeadLetters) => void;
  onClose: () => void;
  /** Says what is selected. */
  children: Children;
}

export function Redrive({ topic, selection, readers = [], onDone, onClose, children }: Props): VNode {
  const [to, setTo] = useState("");
  const redriving = useChange("redrive", (done) => {
    onClose();
    onDone(done);
  });
  return (
    <Dialog
      title="Redrive"
      action="Redrive"
      changing={redriving}
      onSubmit={() => redriving.run({ topic, to: to.trim() || null, selection })}
      onClose={onClose}
    >
      <p>{children}</p>
      <p>All groups of a topic see what is written back to it. The redrive goes on if you close this tab.</p>
      {to.trim() === "" &&
        readers.map(([origin, groups]) => (
          <p class={groups.length > 1 ? "note" : undefined}>
            <bdi>{origin}</bdi> is read by {counted(groups.length, "group")}:{" "}
            <bdi>{groups.slice(0, GROUPS_NAMED_MAX).join(", ")}</bdi>
            {groups.length > GROUPS_NAMED_MAX && ", …"}
          </p>
        ))}
      <Field label="To topic" placeholder="where each came from" value={to} onInput={setTo} />
    </Dialog>
  );
}

export function Redriven({ causes, kept, missing }: DeadLetters): VNode {
  return (
    <div class={kept.length + missing.length > 0 ? "note" : "note ok"} role="status">
      Wrote {letters(causes)} back.{missing.length > 0 && " This record was redriven before, or is deleted."}
      {kept.map((it) => (
        <div>
          {counted(it.records, "dead letter")} ({it.letters.join(", ").replaceAll(":", " / ")}
          {it.records > it.letters.length && ", …"}) cannot go to <bdi>{it.topic}</bdi>, and will wait:{" "}
          <Message text={it.reason} />
        </div>
      ))}
    </div>
  );
}
