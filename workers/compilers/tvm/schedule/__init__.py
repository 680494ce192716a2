"""Reschedules TVM's loops for microcontrollers: sums stay in registers, padding is not copied.

A guard is a test for padding.
"""
