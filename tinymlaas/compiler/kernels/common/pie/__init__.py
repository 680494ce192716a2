"""What the kernels for Espressif's vector units (PIE) share: assembly, copies and rescaling."""
