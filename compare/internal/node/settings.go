package node

// This file sets Config fields from text, for either library.

import (
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"time"
)

// Apply sets fields of the struct that config points to. Each setting has the form Field=value.
func Apply(config any, settings []string) error {
	for _, setting := range settings {
		name, value, found := strings.Cut(setting, "=")
		if !found {
			return fmt.Errorf("node: setting %q is not of the form Field=value", setting)
		}
		field := reflect.ValueOf(config).Elem().FieldByName(name)
		if !field.CanSet() {
			return fmt.Errorf("node: setting %q: there is no field %s", setting, name)
		}
		if err := setField(field, value); err != nil {
			return fmt.Errorf("node: setting %q: %w", setting, err)
		}
	}
	return nil
}

// setField parses text according to the field's type and stores the result.
func setField(field reflect.Value, text string) error {
	if field.Type() == reflect.TypeFor[time.Duration]() {
		d, err := time.ParseDuration(text)
		field.SetInt(int64(d))
		return err
	}
	switch field.Kind() {
	case reflect.Bool:
		on, err := strconv.ParseBool(text)
		field.SetBool(on)
		return err
	case reflect.Int, reflect.Int64:
		i, err := strconv.ParseInt(text, 10, 64)
		field.SetInt(i)
		return err
	case reflect.Uint, reflect.Uint8, reflect.Uint32, reflect.Uint64:
		u, err := strconv.ParseUint(text, 10, int(field.Type().Size())*8)
		field.SetUint(u)
		return err
	case reflect.Float64:
		f, err := strconv.ParseFloat(text, 64)
		field.SetFloat(f)
		return err
	case reflect.String:
		field.SetString(text)
		return nil
	}
	return fmt.Errorf("fields of type %s cannot be set", field.Type())
}
