"""Records one computation and stores its result, together with what the call has read and changed."""

from __future__ import annotations

import os
import time
from functools import lru_cache
from hashlib import sha256
from json import dumps

from .. import _console, _context
from . import explanations
from .code import code_metadata, library_settings
from .effects import file_effects, object_effects, replay
from .effects.namespaces import Namespaces
from .effects.process_state import ProcessState
from .effects.registrations import Registrations
from .hashing import clients
from .hashing.object_graph import UnhashableError
from .result_contents import ResultContents, check_graph
from .storage import container, daemon, entry_files, hit_counter, writer
from .tracing import (
    argument_places,
    executed_code,
    native_reads,
    network,
    package_imports,
    random_generators,
    services,
    untraced,
    versions,
)
from .tracing.collected_inputs import (
    ChangedDuringCallError,
    collect_inputs,
    collect_inputs_in_result,
    source_path,
    written_paths,
)
from .tracing.inputs import bool_digest, digest_input, find_code_digest, settings_digest, to_part
from .tracing.memoized_values import MemoizedValues
from .tracing.trace import ASKS_NODE, INCOMPLETE, is_only_call

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Optional, Sequence, Set

    from .key import CallKey, KeyBuilder
    from .tracing.inputs import Input
    from .tracing.trace import Trace


class CallRecorder:
    """Records one call. Create it before it is known whether the call must compute.

    :param ttl: time in seconds after which the result expires.
    :param result_bytes_max: a larger result is not stored.
    """

    def __init__(self, key_builder: KeyBuilder, ttl: Optional[float], result_bytes_max: int, key: CallKey) -> None:
        self.key = key
        self.expires_unix_ms: Optional[int] = None
        self._key_builder = key_builder
        self._ttl = ttl
        self._result_bytes_max = result_bytes_max
        self._lease: Optional[str] = None
        self._leased_key = key.hex
        self._has_daemon = False
        self._project = key_builder.project.with_arguments(key.paths)

    def start(self, key: CallKey, lease: Optional[str], has_daemon: bool) -> None:
        """Remembers the state of the process, because the call computes now.

        :param key: the key with all known inputs. There is no result for it.
        :param lease: the daemon's permission to compute. Other programs wait for the result.
        """
        self.key = key
        self._lease, self._leased_key = lease, key.hex
        self._has_daemon = has_daemon
        self._started_ns = time.time_ns()
        self._stamps = {path: untraced.stamp(path) for path in key.argument_paths().values()}
        key.objects().find_unpickled_attributes()
        self._clients = clients.states(key.objects())
        self._namespaces = Namespaces()
        self._registrations = Registrations(self._namespaces.owners())
        self._process_state = ProcessState()
        self._settings = {name: settings_digest(name) for name in library_settings.SETTERS.keys() - key.packages}
        self._memoized_values = MemoizedValues(key, self._key_builder.project)

    def store(
        self, value: Any, seconds: float, trace: Trace, is_exception: bool = False, track: Sequence[Any] = ()
    ) -> bool:
        """Stores a result. Returns False after a warning if this is not possible.

        :param is_exception: whether the function has raised the value.
        :param track: what the call has tracked.
        """
        try:
            with self._process_state.in_original_directory():
                self._store(value, seconds, trace, is_exception, track)
            return True
        except ChangedDuringCallError as error:
            reason = "the file {} was changed while the function ran".format(error)
        except (container.NotStorableError, UnhashableError, OSError) as error:
            reason = str(error)
        _console.warning_once("the result of {} is not cached: {}".format(self._key_builder.name, reason))
        explanations.note(self._key_builder.name, "not stored", reason)
        return False

    def _store(self, value: Any, seconds: float, trace: Trace, is_exception: bool, track: Sequence[Any]) -> None:
        container.check_reusable(value)
        check_graph(value)
        result = lru_cache(None)(lambda: container.to_pickle(value, self.key.objects().reference_to))
        trace.native.add_to_trace(lambda text: result().contains(text))
        inputs = self._inputs(trace)
        files = file_effects.FileChanges(trace, self._project, lambda text: result().contains(text))
        generator_states = self._add_generators(inputs, trace)
        now = entry_files.unix_ms()
        self.expires_unix_ms = self._expiry(trace, now)
        effects = files.effects(self._result_bytes_max) + self._effects(trace, generator_states)
        objects = self.key.objects()
        # A hit loads the result before it changes the arguments. So a part of a changed array must be a copy.
        changes_objects = any(effect[0] == object_effects.OBJECT for effect in effects)
        reference_to = objects.reference_to if changes_objects else objects.references_with_views()
        contents = ResultContents(reference_to)
        stored = (value, effects) if effects else value
        pickled = container.to_pickle(stored, contents.reference_to, self._result_bytes_max)
        contents.check_attributes()
        classes = [("module", "__main__", name) for name in contents.classes_of_main_script()]
        inputs.update(self._without_known({name: self._digest(name) for name in classes}))
        inputs_in_result = collect_inputs_in_result(pickled, trace, self._project, self.key.code_digest)
        scope = argument_places.needed_scope(trace, self.key, self._key_builder.project, pickled)
        if scope:
            inputs_in_result[argument_places.PLACES, scope] = self._digest((argument_places.PLACES, scope))
        inputs.update(self._without_known(inputs_in_result))
        first_key = self.key
        if inputs:
            self.key = first_key.with_inputs(inputs)
        self._memoized_values.remember_computed(self.key)
        header = {
            "raised": is_exception,
            "track": list(track),
            "effects": bool(effects),
            "free": files.free_paths("rmtree" in self.key.code_digest.identifiers),
            "found_by": inputs and first_key.hex,
        }
        parts = self.key.parts()
        packed = container.pack_pickled(pickled, parts, header)
        record = self._record(self.key.hex, seconds, now, self.expires_unix_ms)
        lease = None if inputs else self._lease
        writer.write(record, lease, _parts_digest(parts), packed, self._has_daemon)
        # This frees the copy of the files now, and not at the next garbage collection.
        pickled.buffers.clear()
        if inputs:
            self._store_input_names(first_key, sorted(inputs), seconds)

    def _store_input_names(self, key: CallKey, names: List[Input], seconds: float) -> None:
        """Stores the names of the inputs under the first key. The next call needs them to compute the second key."""
        parts = key.parts()
        packed = container.pack(None, parts, inputs=names)
        record = self._record(key.hex, seconds, entry_files.unix_ms(), None)
        # With this name, the entry does not appear among the results of the function.
        record["function"] += " (inputs)"
        writer.write(record, self._lease, _parts_digest(parts), packed, self._has_daemon)

    def abandon(self) -> None:
        """Ends the lease without a result, so that other programs stop waiting."""
        if self._lease is None:
            return
        request = {"drop": {"key": self._leased_key, "lease": self._lease}}
        try:
            daemon.connection().request(request, daemon.RESPONSE_TIMEOUT_S)
        except daemon.DaemonUnavailableError:
            # The lease ends with the connection.
            return

    def _add_generators(self, inputs: Dict[Input, bytes], trace: Trace) -> Dict[str, Any]:
        """Adds the random generators that the call has used to its inputs. Returns the new states of seeded ones."""
        states = random_generators.read_states()
        # A generator that the call has imported had no seed before it.
        unseeded = states.keys() - trace.random_states.keys()
        used = random_generators.used_generators(trace, states)
        found: Dict[Input, bytes] = {}
        for name in used:
            if trace.seeded_generators.get(name):
                continue
            if random_generators.is_seeded(name):
                found["random", name] = random_generators.digest_of(trace.random_states[name])
            else:
                unseeded.add(name)
        # A program with a seed must not get the result of a program without one.
        found.update({("seeded", name): bool_digest(False) for name in unseeded})
        inputs.update(self._without_known(found))
        return {name: states[name] for name in used - unseeded}

    def _effects(self, trace: Trace, generator_states: Dict[str, Any]) -> List[Any]:
        """Returns what the call has changed. See `effects`."""
        effects: List[Any] = [(replay.RANDOM, name, state) for name, state in sorted(generator_states.items())]
        project = self._key_builder.project
        effects += object_effects.argument_effects(self.key, self._key_builder)
        if is_only_call():
            effects += object_effects.global_effects(self.key, self._key_builder, self._namespaces)
            effects += self._memoized_values.effects()
            effects += self._registrations.effects(self.key, project)
            effects += self._process_state.effects(project)
        return effects

    def _digest(self, name: Input) -> bytes:
        return digest_input(name, self._key_builder.project, self.key)

    def _without_known(self, inputs: Dict[Input, bytes]) -> Dict[Input, bytes]:
        return {name: digest for name, digest in inputs.items() if name not in self.key.inputs}

    def _inputs(self, trace: Trace) -> Dict[Input, bytes]:
        """Returns the inputs of the call that its key does not contain yet."""
        if INCOMPLETE in trace.flags:
            raise container.NotStorableError(
                "the function reads too many files. Pack them into larger ones, or add them as a dataset."
            )
        if self._clients and self._clients != clients.states(self.key.objects()):
            trace.refuse("it changes the settings, credentials or cookies of a client. Do that outside of the call.")
        services.add_revisions(trace)
        inspected = trace.found_services - {name for _, name, _ in trace.service_responses}
        if (ASKS_NODE in trace.flags or inspected) and self._ttl is None:
            trace.refuse("it sends a request to the node. Set ttl= to say how long the answer is valid.")
        server = network.first_server(trace)
        if server:
            trace.refuse(f"it uses the network ({server}). Set ttl= to say how long the answer is valid.")
        project = self._project
        inputs = self._argument_files(trace)
        versions.add_hub_revisions(trace, self.key)
        versions.add_hub_responses(trace)
        for name, version in trace.versions:
            if (self.key.inputs.get(name) or inputs.setdefault(name, version)) != version:
                trace.refuse("the version of {} {} has changed while the function ran".format(*to_part(name)))
        if trace.refusals:
            raise container.NotStorableError(min(trace.refusals))
        counted_paths: Set[str] = {
            path for name, path in self.key.argument_paths().items() if name in inputs or name in self.key.inputs
        }
        strings = self.key.code_digest.strings.union(text for _, text in self.key.possible_file_names)
        native_reads.add_imported_modules(trace, self.key)
        native_reads.add_copied_variables(trace, strings)
        native_reads.add_checked_files(trace, strings, self.key, project)
        self._warn_of_file_names(trace)
        memoized = self._memoized_values.inputs(trace)
        trace.dynamic_code |= executed_code.not_in_key(trace.executed_code, self.key.code_objects)
        trace.dynamic_code |= executed_code.omitted_methods(trace, self.key)
        self._add_packages(trace)
        inputs.update(self._without_known(self._docs_and_hints(trace)))
        settings = {("setting", name): self._settings[name] for name in trace.packages.intersection(self._settings)}
        inputs.update(self._without_known(settings))
        for name, digest in collect_inputs(trace, project, counted_paths, self.key.packages).items():
            if name not in self.key.inputs:
                inputs[name] = self._digest(name) if digest is None else digest
        inputs.update(self._without_known(memoized))
        return inputs

    def _add_packages(self, trace: Trace) -> None:
        """Adds the packages of code that was found at run time, and what packages import without declaring it."""
        files = [source_path(path) for path, _ in trace.imported_files]
        modules = None
        while modules != trace.imported_modules:
            modules = set(trace.imported_modules)
            for name in [*trace.dynamic_code, *((module, "") for module in modules)]:
                code_digest = find_code_digest(*name)
                trace.packages.update(code_digest.packages if code_digest else ())
            package_imports.add_imports(trace, self.key.packages, files)

    def _docs_and_hints(self, trace: Trace) -> Dict[Input, bytes]:
        """Returns the docstrings and hints that the key lacks, because only an argument or a plug-in reads them."""
        names = [*trace.dynamic_code, *((module, "") for module in trace.imported_modules)]
        found = filter(None, (find_code_digest(*name) for name in names))
        kinds = self.key.metadata.union(*(code.metadata for code in found)) & code_metadata.DOCS_AND_HINTS
        if all(kinds <= code.metadata for code in self.key.code_digests):
            return {}
        name = ("metadata", " ".join(sorted(kinds)))
        return {name: self._digest(name)}

    def _argument_files(self, trace: Trace) -> Dict[Input, bytes]:
        """Returns the paths among the arguments whose whole content counts."""
        written = written_paths(trace)
        inputs: Dict[Input, bytes] = {}
        for name, path in self.key.argument_paths().items():
            if name in self.key.inputs or path in written:
                # A path that the call has written is for its output.
                continue
            # If the call has read single files in a directory, only these count.
            if os.path.isdir(path) and trace.has_read_below(path):
                continue
            stamps = filter(None, map(untraced.stamp, untraced.tree(path)[1:]))
            if untraced.stamp(path) != self._stamps[path] or any(stamp[4] > self._started_ns for stamp in stamps):
                # Another program writes there. What the call has read of it counts as single files.
                continue
            inputs[name] = self._digest(name)
        return inputs

    def _warn_of_file_names(self, trace: Trace) -> None:
        """Warns if an argument is the name of a file that the call was not seen to read.

        Only the name is part of the key.
        """
        for argument, text in self.key.possible_file_names:
            path = os.path.abspath(text)
            is_file = (os.sep in text or "." in text) and untraced.kind_of(path) == "file"
            if is_file and path not in trace.read_files and path not in trace.written_files:
                _console.warning_once(
                    "argument `{0}` of {1} is the name of a file, but the content of the file does not count. Pass a "
                    "pathlib.Path, or use cache(files=[{0!r}]).".format(argument, self._key_builder.name)
                )

    def _expiry(self, trace: Trace, now_unix_ms: int) -> Optional[int]:
        times = [trace.expires_unix_ms]
        if self._ttl is not None:
            times.append(int(min(now_unix_ms + self._ttl * 1000, entry_files.EXPIRES_UNIX_MS_MAX)))
        return min((time for time in times if time is not None), default=None)

    def _record(self, key: str, seconds: float, now_unix_ms: int, expires_unix_ms: Optional[int]) -> Dict[str, Any]:
        return {
            "key": key,
            "function": self._key_builder.name,
            "made_unix_ms": now_unix_ms,
            "seconds": round(seconds, 6),
            "user": _context.user_name(),
            "project": _context.project_name() or hit_counter.DEFAULT_PROJECT,
            "node": os.environ.get("FNODE_NODE"),
            "expires_unix_ms": expires_unix_ms,
        }


def _parts_digest(parts: Any) -> str:
    return sha256(dumps(parts, separators=(",", ":")).encode()).hexdigest()
