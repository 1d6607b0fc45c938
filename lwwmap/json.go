package lwwmap

// This file implements the default encoding of values: JSON that preserves strings with invalid
// UTF-8.

import (
	"bytes"
	"encoding"
	"encoding/json"
	"reflect"
	"strings"
	"unicode/utf8"
)

// encodeJSON encodes a value like json.Marshal, except that it preserves invalid UTF-8 if the value
// is a string. Package json replaces such bytes, both when encoding and when decoding.
func encodeJSON[V any](v V) ([]byte, error) {
	text, ok := plainString(v)
	if !ok || utf8.ValidString(text) {
		return json.Marshal(v)
	}
	inside, err := convertUTF8(text, func(part string) (string, error) {
		quoted, err := json.Marshal(part)
		return string(quoted[1 : len(quoted)-1]), err
	})
	return []byte(`"` + inside + `"`), err
}

// decodeJSON is the inverse of encodeJSON.
func decodeJSON[V any](b []byte) (v V, err error) {
	if err = json.Unmarshal(b, &v); err != nil || utf8.Valid(b) {
		return v, err
	}
	if _, ok := plainString(v); !ok {
		return v, nil
	}
	quoted := string(bytes.TrimSpace(b))
	text, err := convertUTF8(quoted[1:len(quoted)-1], func(part string) (text string, err error) {
		err = json.Unmarshal([]byte(`"`+part+`"`), &text)
		return text, err
	})
	reflect.ValueOf(&v).Elem().Set(reflect.ValueOf(text).Convert(reflect.TypeOf(v)))
	return v, err
}

// plainString returns v as a string if package json would encode it as one without calling a
// marshaling method of its type.
func plainString(v any) (string, bool) {
	value := reflect.ValueOf(v)
	if value.Kind() != reflect.String {
		return "", false
	}
	for _, method := range []reflect.Type{
		reflect.TypeFor[json.Marshaler](), reflect.TypeFor[encoding.TextMarshaler](),
		reflect.TypeFor[json.Unmarshaler](), reflect.TypeFor[encoding.TextUnmarshaler](),
	} {
		if reflect.PointerTo(value.Type()).Implements(method) {
			return "", false
		}
	}
	return value.String(), true
}

// convertUTF8 applies convert to each run of valid UTF-8 in text, and copies the bytes between the
// runs unchanged.
func convertUTF8(text string, convert func(string) (string, error)) (string, error) {
	var out strings.Builder
	for len(text) > 0 {
		end := strings.IndexRune(text, utf8.RuneError) // also finds U+FFFD, which is safe to copy
		if end < 0 {
			end = len(text)
		}
		part, err := convert(text[:end])
		if err != nil {
			return "", err
		}
		_, size := utf8.DecodeRuneInString(text[end:])
		out.WriteString(part + text[end:end+size])
		text = text[end+size:]
	}
	return out.String(), nil
}
