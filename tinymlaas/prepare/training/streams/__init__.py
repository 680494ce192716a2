"""Trains a detector of events in a live signal: `tinymlaas train --stream`."""
