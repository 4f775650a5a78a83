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

// attr is an attribute as text.
type attr struct {
	key, value string
	messageID  string // of an event
	hidden     bool   // a field, and no part of the message: it stands there already
}

// event is a value with a MESSAGE_ID of its own.
type event interface{ MessageID() string }

// errorWithAttrs is an error with fields of its own.
type errorWithAttrs interface {
	error
	LogAttrs() []slog.Attr
}

// flatten gives an attribute as text, a group as all that is in it, an error with
// its fields behind it.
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
	attrs = []attr{{key: termsafe.Short(prefix+a.Key, maxValueSize), value: termsafe.Short(formatValue(value), maxValueSize)}}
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

// formatValue is what a value shows of itself.
func formatValue(value slog.Value) string {
	switch value.Kind() {
	case slog.KindTime:
		return value.Time().Format(time.RFC3339Nano)
	case slog.KindAny:
		return formatAny(value.Any())
	}
	return value.String()
}

// formatAny never prints the fields of a struct, which would bypass a secret's own String method.
func formatAny(value any) string {
	if v := reflect.ValueOf(value); v.Kind() == reflect.Pointer && v.IsNil() {
		return ""
	}
	switch v := value.(type) {
	case nil:
		return ""
	case error:
		return v.Error()
	case slog.LogValuer: // inside a list; elsewhere it is resolved by now
		return formatValue(v.LogValue().Resolve())
	case fmt.Stringer:
		return v.String()
	case encoding.TextMarshaler:
		marshalled, err := v.MarshalText()
		if err != nil {
			return "[no text]"
		}
		return string(marshalled)
	}
	return formatBasic(reflect.ValueOf(value))
}

// formatBasic shows words, numbers and lists of them.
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
	maxValueSize = 8 << 10 // bytes
)
