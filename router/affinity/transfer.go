package affinity

import (
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"codis/raftstore/topology"
)

// IsTransfer reports whether the request is a RENAME, RENAMENX or COPY that the node can run across groups.
func (r *Request) IsTransfer() bool {
	switch r.Cmd.Name {
	case "rename", "renamenx":
		return true
	case "copy":
		return len(r.Args) == 3 || len(r.Args) == 4 && r.Cmd.Option(r.Args, "replace") > 0
	}
	return false
}

// TransfersBetweenIDs reports whether the request is a transfer that needs no rule wherever batches are split.
func (r *Request) TransfersBetweenIDs() bool {
	return r.IsTransfer() && betweenIDs(r.Args[1], r.Args[2])
}

// betweenIDs reports whether a transfer's names vary and are not one object, so that no rule short of a pin could serve all such requests.
// Two names are one object if the IDs of one occur in the other in the same order.
func betweenIDs(source, destination []byte) bool {
	fewer, more := generatedParts(source), generatedParts(destination)
	if len(fewer) > len(more) {
		fewer, more = more, fewer
	}
	if len(fewer) == 0 {
		return len(more) > 0
	}
	for _, id := range fewer {
		at := slices.Index(more, id)
		if at < 0 {
			return true
		}
		more = more[at+1:]
	}
	return false
}

// generatedParts returns the IDs in the part of a name that determines its slot. Everything from the first binary byte is one ID.
func generatedParts(name []byte) (ids []string) {
	const javaString = "\xac\xed\x00\x05t" // followed by a length of two bytes
	text, binary := string(topology.HashTag(name)), ""
	if rest, ok := strings.CutPrefix(text, javaString); ok && len(rest) >= 2 {
		text = rest[2:]
	}
	if at := strings.IndexFunc(text, func(r rune) bool { return r == utf8.RuneError || unicode.IsControl(r) }); at >= 0 {
		text, binary = text[:at], text[at:]
	}
	for i, segment := range strings.FieldsFunc(text, isDelimiter) {
		if isID(segment, i == 0) {
			ids = append(ids, segment)
		}
	}
	if binary != "" {
		ids = append(ids, binary)
	}
	return ids
}
