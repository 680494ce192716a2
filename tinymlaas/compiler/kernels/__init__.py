"""The C of the layers, by what it computes, each file beside the Python that fills it in.

`tables` say which kernel a layer gets. Folders without Python hold kernels that are only templates.
"""
