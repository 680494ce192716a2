"""What runs on the user's side of a job, for Python, the command line and the HTTP API.

A function of `workflows`, such as `compile`, passes a model through these parts:

1. `orders` reads the user's model, samples and options, and makes an order of them.
2. `jobs` sends the order to a farm, which may run in this process, and fetches the module.
3. `delivery` writes the module, or an export of it, into the user's folder.
4. `reports` describes the result, for a terminal, a notebook or a page.

With a finished module, `inference` runs it on samples, `fleet` gets it onto devices, and `audit`
shows where it came from. `ci_gate` guards a user's project, and `diagnostics` an installation.
`own_files` tells the files that we have written from the user's.
It may use every package but `cli` and `farm`.
"""
