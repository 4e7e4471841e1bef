"""The outputs of a run: its run folder, result, replay file and diagram."""
