"""Rearranges loop functions for a scalar in-order core: sums stay in registers, padding is not
copied.
"""
