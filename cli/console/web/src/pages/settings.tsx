// The settings of a topic, and their form.

import { useChange } from "../hooks";
import { Confirmation, Dialog, Field, Opener } from "../parts/dialog";
import { Table } from "../parts/table";
import { forBroker, parseLines, withUnit } from "../settings";
import type { Setting } from "../shapes";
import { useState, type VNode } from "../ui";

interface Props {
  topic: string;
  settings: Setting[];
}

/** Sends only the fields that were edited, so that it undoes nobody else's change. */
function Edit({ topic, settings, onClose }: Props & { onClose: () => void }): VNode {
  const [initial] = useState(
    Object.fromEntries(settings.map((it) => [it.name, it.source === "default" ? "" : withUnit(it.name, it.value)])),
  );
  const [form, setForm] = useState(initial);
  const [others, setOthers] = useState("");
  const [confirm, setConfirm] = useState("");
  const altering = useChange("alter_topic", onClose);
  const edited = Object.entries(form).filter(([name, text]) => text.trim() !== initial[name]);
  const changes = {
    ...parseLines(others),
    ...Object.fromEntries(edited.map(([name, text]) => [name, forBroker(name, text) || null])),
  };
  const names = Object.keys(changes);
  const canDelete = names.some((it) => it.startsWith("retention_") || it === "replicas" || it === "auto_compact");
  const movesKeys = names.includes("partitioner");
  const isDangerous = canDelete || movesKeys;
  const defaultOf = (name: string): string => withUnit(name, settings.find((it) => it.name === name)?.default ?? "");
  return (
    <Dialog
      title="Edit settings"
      action="Save"
      isDangerous={isDangerous}
      isReady={names.length > 0 && (!isDangerous || confirm === topic)}
      changing={altering}
      onSubmit={() => altering.run({ topic, settings: changes, confirm })}
      onClose={onClose}
    >
      <p class="faint">Write values such as 30 days, 10 GiB or no limit. An empty field has the default.</p>
      <div class="fields">
        {Object.entries(form).map(([name, text]) => (
          <Field
            label={name}
            placeholder={defaultOf(name)}
            value={text}
            onInput={(it) => setForm({ ...form, [name]: it })}
          />
        ))}
      </div>
      {settings.every((it) => it.default === null) && (
        <Field
          label="Other settings, one on each line"
          rows={2}
          placeholder="retention_ms=30d"
          value={others}
          onInput={setOthers}
        />
      )}
      {canDelete && <p class="note">A lower limit deletes records or replicas within moments. So can compaction.</p>}
      {movesKeys && (
        <p class="note">
          Stored records stay where they are. If another partitioner has placed them, their keys lose their order, and
          in a table an old value can outlive its deletion.
        </p>
      )}
      {isDangerous && <Confirmation name={topic} value={confirm} onInput={setConfirm} />}
    </Dialog>
  );
}

export function Settings({ topic, settings, isReadOnly }: Props & { isReadOnly: boolean }): VNode {
  return (
    <section aria-label="Settings">
      <div class="bar">
        <h2 class="grow">Settings</h2>
        {!isReadOnly && (
          <Opener label="Edit settings">{(close) => <Edit topic={topic} settings={settings} onClose={close} />}</Opener>
        )}
      </div>
      <Table
        name="Settings"
        rows={settings}
        id={(it) => it.name}
        empty="The topic has none of its own, and you may not see the defaults."
        columns={[
          { title: "Setting", cell: (it) => <code>{it.name}</code> },
          {
            title: "Value",
            cell: (it) => (
              <bdi class="mono" title={it.value}>
                {withUnit(it.name, it.value)}
              </bdi>
            ),
          },
          { title: "Source", cell: (it) => <span class={it.source === "default" ? "faint" : ""}>{it.source}</span> },
        ]}
      />
    </section>
  );
}
