// Package request parses an HTTP request into values addressed by points. A point is a chain of parsers, such as
// [["post"],["json_doc"],["hash","password"]]. Rules, masks and rate limits select values by point.
//
// Parsing is pure and never fails. Content that exceeds a limit or cannot be parsed is omitted and recorded as a
// [Problem], so that callers can apply their policy. For example, masking hides unparsed content entirely.
//
// # Formats
//
// [Parse] detects these formats, recursively and within [Limits]:
//
//   - the body, by Content-Type: form_urlencoded, multipart, json_doc, xml or gql (application/graphql). With a missing
//     or different type, forms, well-formed JSON and XML are detected by content;
//   - gzip, by Content-Encoding (points need not name it then) or by its magic number;
//   - cookie, in the Cookie header;
//   - json_doc in values that are well-formed objects or arrays, and xml in values with an XML prolog;
//   - gql in a parameter named query that looks like GraphQL;
//   - jwt in values with three base64url parts, the first of which starts a JSON object. A scheme such as Bearer may
//     precede the token. The parts are jwt_header, jwt_payload and jwt_signature;
//   - base64, in either alphabet, in values of at least eight characters that decode to printable text or gzip;
//   - percent in values that are still percent-encoded after decoding.
//
// No formats are detected in the path. A point that names a parser runs it on demand, even if detection did not select
// it: [["get","q"],["base64"]] also yields binary data.
//
// # Containers
//
// Names in JSON, XML and GraphQL are hash elements, and list indexes are array elements. In XML, the names are local
// element names, attribute names prefixed with @, #comment and #doctype. In GraphQL, they are field and argument names,
// directives prefixed with @, and variable defaults prefixed with $.
//
// Repeated parameters, headers, cookies and XML elements are numbered with an array element. A point without the index
// selects all of them. Except for XML, the pollution element holds all repeated values joined by commas.
//
// # Adding a format
//
// Add a constant, a name and a case in parsers.go, and an element in point.go.
package request
