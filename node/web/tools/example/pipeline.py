"""Runs a graph of stages. With another rate as argument, only the last two stages run again."""

import sys

import foundations
import steps

stage = foundations.create_stage
clips = stage(steps.recordings)()
model = stage(steps.fit)(stage(steps.features)(clips), stage(steps.noise_bank)(clips), float(sys.argv[1]))
stage(steps.evaluate)(model).enable_caching().run_same_process()
