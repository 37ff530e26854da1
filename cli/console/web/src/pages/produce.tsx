// Writes one record, and goes to it.

import { useChange } from "../hooks";
import { Dialog, Field } from "../parts/dialog";
import { recordLink } from "../route";
import { useState, type VNode } from "../ui";

function header(line: string): { name: string; value: string | null } {
  const at = line.indexOf("=");
  return at < 0 ? { name: line, value: null } : { name: line.slice(0, at), value: line.slice(at + 1) };
}

export function Produce({ topic, onClose }: { topic: string; onClose: () => void }): VNode {
  const [form, setForm] = useState({ key: "", value: "", headers: "", partition: "" });
  const producing = useChange("produce", ({ partition, offset }) => {
    onClose();
    if (offset !== null) location.assign(recordLink({ topic, partition, offset }));
  });
  const record = {
    key: form.key || null,
    value: form.value,
    headers: form.headers.split("\n").filter(Boolean).map(header),
    partition: form.partition ? Number(form.partition) : null,
  };
  return (
    <Dialog
      title="Produce a record"
      action="Produce"
      changing={producing}
      onSubmit={() => producing.run({ topic, record })}
      onClose={onClose}
    >
      <Field label="Key" placeholder="none" value={form.key} onInput={(key) => setForm({ ...form, key })} />
      <Field label="Value" rows={6} value={form.value} onInput={(value) => setForm({ ...form, value })} />
      <Field
        label="Headers"
        rows={2}
        placeholder="name=value, one on each line"
        value={form.headers}
        onInput={(headers) => setForm({ ...form, headers })}
      />
      <Field
        label="Partition"
        placeholder="a number; by its key if empty"
        pattern="\d{1,9}"
        value={form.partition}
        onInput={(partition) => setForm({ ...form, partition })}
      />
    </Dialog>
  );
}
