"""`qute-worker` with the handler, the topics and the cluster of a backend in `TASKS`."""

import os
import sys
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.tasks import DEFAULT_TASK_BACKEND_ALIAS, task_backends

from .... import _settings, worker
from ... import handler
from ...backend import QuteBackend

FILES = "ca", "certificate", "key", "token_file"
# With another group, for example, all tasks would run once more.
RESERVED_FLAGS = "--bootstrap", "--group", "--setup", "--topic", "-b", "-g", "-t"


class Command(BaseCommand):
    help = "Runs the tasks of a Qute backend. Further flags, such as --processes, are those of `qute-worker --help`."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("--backend", default=DEFAULT_TASK_BACKEND_ALIAS, help="An alias in TASKS.")
        parser.add_argument("-q", "--queue", action="append", help="One of its QUEUES; may be repeated. Default: all.")

    def run_from_argv(self, argv: list[str]) -> None:
        """Pass unknown flags on, which the base class refuses."""
        self._called_from_command_line = True
        parser = self.create_parser(argv[0], argv[1], allow_abbrev=False)
        options, flags = parser.parse_known_args(argv[2:])
        try:
            self.execute(*flags, **vars(options))
        except (CommandError, ImproperlyConfigured) as error:
            if options.traceback:
                raise
            parser.exit(2, f"{parser.prog}: {error}\n")

    def handle(self, *flags: str, **options: Any) -> None:
        backend = task_backends[options["backend"]]
        if not isinstance(backend, QuteBackend):
            raise CommandError(f"TASKS[{backend.alias!r}] is not a QuteBackend")
        for flag in flags:
            name = flag.partition("=")[0] if flag.startswith("--") else flag[:2]
            if name in RESERVED_FLAGS:
                raise CommandError(f"{name} follows from TASKS: choose with --backend and --queue")
        arguments = [f"{handler.__name__}:run_task", f"--setup={handler.__name__}:setup", f"--queue={backend.name}"]
        arguments += [f"--topic={it}" for it in _topics(backend, options["queue"])]
        client = backend.options.get("client", {})
        if client.get("bootstrap") is not None:
            arguments.append(f"--bootstrap={_settings.bootstrap('bootstrap', client['bootstrap'])}")
        os.environ.update(_settings.variables(False, **{it: client.get(it) for it in FILES}))
        sys.exit(worker.main([*arguments, *flags], prog="qute_worker"))


def _topics(backend: QuteBackend, chosen: list[str] | None) -> list[str]:
    queues = sorted(set(chosen or backend.queues))
    if not queues:
        raise CommandError("QUEUES is empty, so name the queues with --queue")
    for queue in queues:
        if backend.queues and queue not in backend.queues:
            raise CommandError(f"there is no queue {queue!r}, only {', '.join(sorted(backend.queues))}")
    try:
        return [backend.topic(it) for it in queues]
    except ValueError as error:
        raise CommandError(error) from None
