// Creates a topic, and goes to it.

import { useChange } from "../hooks";
import { Dialog, Field } from "../parts/dialog";
import { link } from "../route";
import { parseLines } from "../settings";
import { useState, type VNode } from "../ui";

export function CreateTopic({ onClose }: { onClose: () => void }): VNode {
  const [form, setForm] = useState({ name: "", partitions: "", replicas: "", settings: "" });
  const topic = form.name.trim();
  const creating = useChange("create_topic", () => location.assign(link(["topics", topic])));
  const [partitions, replicas] = [Number(form.partitions) || null, Number(form.replicas) || null];
  return (
    <Dialog
      title="Create a topic"
      action="Create"
      isReady={topic !== ""}
      changing={creating}
      onSubmit={() => creating.run({ topic, partitions, replicas, settings: parseLines(form.settings) })}
      onClose={onClose}
    >
      <Field label="Name" value={form.name} onInput={(name) => setForm({ ...form, name })} />
      <Field
        label="Partitions"
        placeholder="the cluster's default"
        pattern="[1-9]\d{0,8}"
        value={form.partitions}
        onInput={(partitions) => setForm({ ...form, partitions })}
      />
      <label>
        <span>Replicas</span>
        <select value={form.replicas} onChange={(event) => setForm({ ...form, replicas: event.currentTarget.value })}>
          <option value="">automatic</option>
          {["1", "3", "5", "7"].map((it) => (
            <option value={it}>{it}</option>
          ))}
        </select>
      </label>
      <Field
        label="Settings, one on each line"
        rows={3}
        placeholder={"retention_ms=30d\nretention_bytes=10GiB"}
        value={form.settings}
        onInput={(settings) => setForm({ ...form, settings })}
      />
    </Dialog>
  );
}
