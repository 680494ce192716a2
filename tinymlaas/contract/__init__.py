"""The types that all parts of tinymlaas exchange: options, messages, results and errors.

They are pure data, without I/O. It uses no other package.
"""
