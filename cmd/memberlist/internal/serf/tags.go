package serf

// This file decodes Serf's tags, and formats a node's metadata for the member table.

import (
	"bytes"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

const (
	// tagsPrefix starts metadata that holds Serf's tags, as a MessagePack map of strings.
	tagsPrefix = "\xff"

	// maxTagsSize limits the metadata that is decoded, in bytes. Serf sends at most 512.
	maxTagsSize = 4096
)

// HasTags reports whether metadata begins like Serf's tags. It does not decode them.
func HasTags(meta []byte) bool { return bytes.HasPrefix(meta, []byte(tagsPrefix)) }

// FormatMeta returns Serf's tags as key=value pairs, sorted by key, and any other metadata as it is.
// The result is safe to print on a terminal.
func FormatMeta(meta []byte) string {
	tags, ok := parseTags(meta)
	if !ok {
		return text.Printable(string(meta))
	}
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(tags)) {
		pairs = append(pairs, escapeTag(key)+"="+escapeTag(tags[key]))
	}
	return strings.Join(pairs, ",")
}

// escapeTag escapes a key or a value, and quotes it if it could be mistaken for several.
func escapeTag(s string) string {
	if strings.ContainsAny(s, `,="`) {
		return strconv.QuoteToGraphic(s)
	}
	return text.Printable(s)
}

// parseTags decodes Serf's tags. It reports false unless they account for all of meta, so that
// the table never hides a part of the metadata.
func parseTags(meta []byte) (map[string]string, bool) {
	data, ok := bytes.CutPrefix(meta, []byte(tagsPrefix))
	if !ok || len(meta) > maxTagsSize {
		return nil, false
	}
	r := tagReader{unread: data}
	tags := make(map[string]string)
	for range r.readMapLen() {
		key := r.readString()
		value := r.readString()
		if _, isRepeated := tags[key]; isRepeated || r.isInvalid {
			return nil, false
		}
		tags[key] = value
	}
	return tags, !r.isInvalid && len(r.unread) == 0
}

// The MessagePack formats that Serf uses. A fixmap or fixstr has its length in the low bits.
const (
	msgpackFixMap = 0x80
	msgpackFixStr = 0xa0
	msgpackNil    = 0xc0
	msgpackStr8   = 0xd9
	msgpackStr16  = 0xda
	msgpackMap16  = 0xde
)

// tagReader reads MessagePack maps and strings. It never allocates more than it has read.
type tagReader struct {
	unread    []byte
	isInvalid bool // the input ended early, or had another format
}

func (r *tagReader) readMapLen() int {
	switch format := r.readUint(1); {
	case format == msgpackNil: // an agent without tags
		return 0
	case format&0xf0 == msgpackFixMap:
		return format - msgpackFixMap
	case format == msgpackMap16:
		return r.readUint(2)
	}
	r.isInvalid = true
	return 0
}

func (r *tagReader) readString() string {
	var size int
	switch format := r.readUint(1); {
	case format&0xe0 == msgpackFixStr:
		size = format - msgpackFixStr
	case format == msgpackStr8:
		size = r.readUint(1)
	case format == msgpackStr16:
		size = r.readUint(2)
	default:
		r.isInvalid = true
	}
	return string(r.readBytes(size))
}

// readUint reads a big-endian number of size bytes.
func (r *tagReader) readUint(size int) (number int) {
	for _, b := range r.readBytes(size) {
		number = number<<8 | int(b)
	}
	return number
}

func (r *tagReader) readBytes(size int) []byte {
	if size > len(r.unread) {
		r.isInvalid = true
		return nil
	}
	data := r.unread[:size]
	r.unread = r.unread[size:]
	return data
}
