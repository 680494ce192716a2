// Prints, as JSON, what AsyncAPI's own parser finds in the file that is named.
const { Parser, fromFile } = require('@asyncapi/parser');

fromFile(new Parser(), process.argv[2]).parse().then(({ document, diagnostics }) => {
  const ids = (found) => found.all().map((each) => each.id());
  console.log(JSON.stringify({
    findings: diagnostics.filter((each) => each.severity < 2).map((each) => `${each.path.join('.')}: ${each.message}`),
    servers: document && ids(document.servers()),
    replies: document && Object.fromEntries(
      document.operations().all().filter((each) => each.reply()).map((each) => [each.id(), ids(each.reply().messages())]),
    ),
  }));
});
