// How a queue fares: what needs attention, and its jobs by state.

import { count, counted, duration } from "../format";
import { useChange } from "../hooks";
import { Dialog } from "../parts/dialog";
import { Figures, Message } from "../parts/states";
import type { Condition, QueueStatus } from "../shapes";
import { useState, type VNode } from "../ui";
import { PeriodicTable } from "./periodic";

const NOTES: Record<Condition, (queue: QueueStatus) => string> = {
  full: () => "The queue is full: it starts no new jobs until unfinished ones are done or cancelled.",
  paused: () => "The queue is paused: no job starts until it is resumed.",
  stalled: (it) =>
    it.workers === 0 ? "Jobs wait, and no worker is running." : "Jobs wait, and none is being finished.",
  failing: (it) =>
    `Failing: ${counted(it.failing, "job")}, the oldest for ${duration(it.oldest_failing_ms)}. The workers' logs have the errors.`,
  parked: () => "Parked jobs could be neither done nor made dead letters. They wait until you run or cancel them.",
  dropped: (it) =>
    `Retention or a trim has deleted ${counted(it.dropped, "unfinished job")}. The topic setting \`retention_groups\` makes retention wait for a queue.`,
};

function aged(jobs: number, label: string, ms: number | null): VNode {
  return (
    <>
      {count(jobs)}{" "}
      {ms !== null && (
        <small class="faint age">
          {label} {duration(ms)}
        </small>
      )}
    </>
  );
}

export function QueueFigures({ queue }: { queue: QueueStatus }): VNode {
  const notes = queue.conditions.map((it) => NOTES[it](queue));
  if (queue.offline.length > 0)
    notes.push(`New jobs in ${counted(queue.offline.length, "offline partition")} are not counted.`);
  if (!queue.detailed)
    notes.push(
      "Below feature level 4, retrying jobs count as scheduled or ready, and jobs cannot be listed or changed.",
    );
  return (
    <>
      {notes.length > 0 && (
        <div class="note">
          {notes.map((it) => (
            <div>
              <Message text={it} />
            </div>
          ))}
        </div>
      )}
      <Figures
        of={{
          Ready: aged(queue.ready, "oldest", queue.oldest_ready_ms),
          Running: aged(queue.running, "oldest", queue.oldest_running_ms),
          Scheduled: aged(queue.scheduled, "next in", queue.next_due_in_ms),
          ...(queue.detailed && {
            Retrying: aged(queue.retrying, "oldest", queue.oldest_retrying_ms),
            Parked: aged(queue.parked, "oldest", queue.oldest_parked_ms),
          }),
        }}
      />
      {queue.ready > 0 && <p>Delayed jobs count as ready until a worker has seen them.</p>}
      {queue.periodic && <PeriodicTable jobs={queue.periodic} />}
    </>
  );
}

export function Pausing({
  group,
  isPaused,
  onClose,
}: {
  group: string;
  isPaused: boolean;
  onClose: () => void;
}): VNode {
  // If somebody else pauses the queue meanwhile, the button must not turn into its opposite.
  const [resumes] = useState(isPaused);
  const changing = useChange(resumes ? "resume_queue" : "pause_queue", onClose);
  const action = resumes ? "Resume" : "Pause";
  return (
    <Dialog
      title={`${action} queue`}
      action={action}
      changing={changing}
      onSubmit={() => changing.run({ group })}
      onClose={onClose}
    >
      <p>{resumes ? "Workers get jobs again." : "Workers get no further jobs. Running jobs and producers go on."}</p>
    </Dialog>
  );
}
