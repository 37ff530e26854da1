// Forms that change something. They stay open until the outcome is known.

import { useChange, useWatch } from "../hooks";
import { link } from "../route";
import type { Failure } from "../shapes";
import { useEffect, useRef, useState, type Children, type VNode } from "../ui";
import { Alert } from "./states";

interface Props {
  title: string;
  /** The label of the button that submits. */
  action: string;
  /** The label of the button that closes. */
  dismissal?: string;
  isReady?: boolean;
  isDangerous?: boolean;
  changing?: { isBusy: boolean; failure?: Failure };
  onSubmit: () => void;
  onClose: () => void;
  children: Children;
}

export function Dialog({
  title,
  action,
  dismissal = "Cancel",
  isReady = true,
  isDangerous,
  changing,
  onSubmit,
  onClose,
  children,
}: Props): VNode {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => {
    const element = dialog.current;
    element?.showModal();
    // That gives the focus back.
    return () => element?.close();
  }, []);
  const submit = (event: Event): void => {
    event.preventDefault();
    onSubmit();
  };
  return (
    <dialog
      ref={dialog}
      onClose={() => (changing?.isBusy ? dialog.current?.showModal() : onClose())}
      aria-label={title}
    >
      <form onSubmit={submit}>
        <h2>{title}</h2>
        {children}
        <Alert failure={changing?.failure} />
        <div class="bar end">
          <button type="button" disabled={changing?.isBusy} onClick={onClose}>
            {dismissal}
          </button>
          <button class={isDangerous ? "danger" : "primary"} disabled={!isReady || changing?.isBusy}>
            {changing?.isBusy ? "Working…" : action}
          </button>
        </div>
      </form>
    </dialog>
  );
}

/** A button that shows its dialog. */
export function Opener({ label, children }: { label: string; children: (close: () => void) => VNode }): VNode {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button onClick={() => setOpen(true)}>{label}</button>
      {isOpen && children(() => setOpen(false))}
    </>
  );
}

interface FieldProps {
  label: Children;
  value: string;
  onInput: (value: string) => void;
  placeholder?: string;
  pattern?: string;
  rows?: number;
}

export function Field({ label, onInput, rows, ...rest }: FieldProps): VNode {
  const Control = rows ? "textarea" : "input";
  const update = (event: Event): void => onInput((event.currentTarget as HTMLInputElement).value);
  return (
    <label>
      <span>{label}</span>
      <Control {...rest} rows={rows} autocomplete="off" spellcheck={false} onInput={update} />
    </label>
  );
}

export function Confirmation({ name, ...rest }: { name: string } & Omit<FieldProps, "label">): VNode {
  const label = (
    <>
      Type <code>{name}</code> to confirm
    </>
  );
  return <Field label={label} {...rest} />;
}

export function Deletion({
  kind,
  name,
  warning,
  onClose,
}: {
  kind: "topic" | "group";
  name: string;
  warning?: string;
  onClose: () => void;
}): VNode {
  const [confirm, setConfirm] = useState("");
  const losses = useWatch("deletion_warnings", kind === "topic" ? { topic: name } : null, { once: true });
  const deleting = useChange(`delete_${kind}`, () => location.assign(link([`${kind}s`])));
  return (
    <Dialog
      title={`Delete ${kind}`}
      action="Delete"
      isDangerous
      isReady={confirm === name}
      changing={deleting}
      onSubmit={() => deleting.run(kind === "topic" ? { topic: name, confirm } : { group: name, confirm })}
      onClose={onClose}
    >
      <p>
        {kind === "topic" ? "All its records are deleted." : "Its committed offsets are deleted."} This cannot be
        undone.
      </p>
      {warning && <p class="note">{warning}</p>}
      {losses.data?.map((it) => (
        <p class="note">Warning: {it}.</p>
      ))}
      <Confirmation name={name} value={confirm} onInput={setConfirm} />
    </Dialog>
  );
}
