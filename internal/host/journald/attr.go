// SPDX-License-Identifier: Apache-2.0

package journald

import (
	"encoding"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"strings"
	"time"

	"funlab.casa/omen/internal/util/termsafe"
)

// attr is a log attribute whose key and value have been formatted and sanitized.
type attr struct {
	key, value string
	messageID  string // MESSAGE_ID, if the value implements the event interface
	// hidden is true for an attribute that is sent as a journal field but omitted from the message.
	// This applies to the attributes of an error, whose text already includes them.
	hidden bool
}

// event is implemented by log values that set the MESSAGE_ID of the journal entry.
type event interface{ MessageID() string }

// errorWithAttrs is implemented by errors that contribute additional journal fields.
type errorWithAttrs interface {
	error
	LogAttrs() []slog.Attr
}

// flatten converts a slog attribute to a list of attrs. A group is replaced by its members. For an
// error, the list also includes the attributes that the error provides.
func flatten(prefix string, a slog.Attr) (attrs []attr) {
	value := a.Value.Resolve()
	if a.Equal(slog.Attr{}) {
		return nil
	}
	if value.Kind() == slog.KindGroup {
		if a.Key != "" {
			prefix += a.Key + "."
		}
		for _, inner := range value.Group() {
			attrs = append(attrs, flatten(prefix, inner)...)
		}
		return attrs
	}
	attrs = []attr{{key: termsafe.ShortLine(prefix+a.Key, maxValueSize), value: termsafe.ShortLine(formatValue(value), maxValueSize)}}
	if e, ok := value.Any().(event); ok {
		attrs[0].messageID = e.MessageID()
	}
	if err, ok := value.Any().(error); ok {
		attrs = append(attrs, errorAttrs(err)...)
	}
	return attrs
}

func errorAttrs(err error) (attrs []attr) {
	var attrErr errorWithAttrs
	if !errors.As(err, &attrErr) {
		return nil
	}
	for _, a := range attrErr.LogAttrs() {
		for _, flat := range flatten("", a) {
			flat.hidden = true
			attrs = append(attrs, flat)
		}
	}
	return attrs
}

// formatValue returns the text representation of a resolved slog value.
func formatValue(value slog.Value) string {
	switch value.Kind() {
	case slog.KindTime:
		return value.Time().Format(time.RFC3339Nano)
	case slog.KindAny:
		return formatAny(value.Any())
	}
	return value.String()
}

// formatAny returns the text representation of an arbitrary value. It never prints the fields of a
// struct, because that could bypass the String method that redacts a secret.
func formatAny(value any) string {
	if v := reflect.ValueOf(value); v.Kind() == reflect.Pointer && v.IsNil() {
		return ""
	}
	switch v := value.(type) {
	case nil:
		return ""
	case error:
		return v.Error()
	// Only list elements reach this case, because other values are already resolved.
	case slog.LogValuer:
		return formatValue(v.LogValue().Resolve())
	case fmt.Stringer:
		return v.String()
	case encoding.TextMarshaler:
		text, err := v.MarshalText()
		if err != nil {
			return "[no text]"
		}
		return string(text)
	}
	return formatBasic(reflect.ValueOf(value))
}

// formatBasic formats booleans, strings, numbers and lists. It shows only the length of a byte
// slice, and only the type of any other value.
func formatBasic(v reflect.Value) string {
	switch v.Kind() {
	case reflect.Bool, reflect.String, reflect.Float32, reflect.Float64,
		reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64,
		reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return fmt.Sprint(v)
	case reflect.Slice, reflect.Array:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			return fmt.Sprintf("[%d bytes]", v.Len())
		}
		var items []string
		for i := range min(v.Len(), maxListItems) {
			items = append(items, formatAny(v.Index(i).Interface()))
		}
		return strings.Join(items, ", ")
	}
	return "[" + v.Type().String() + "]"
}

const (
	maxListItems = 64
	maxValueSize = 8 << 10 // bytes per key or value
)
