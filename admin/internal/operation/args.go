package operation

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"codis/raftstore/topology"
)

// Arg is one argument of an operation: a field of its request.
type Arg struct {
	// Grammar is its part of CODIS.HELP, such as "gid", "[FORCE]" or "[KEYS n]". Keyword is
	// the first word of an option; other arguments are positional.
	Grammar, Keyword string
	// Name is its name in HTTP, and Doc says what it means.
	Name, Doc string
	Type      reflect.Type
	Tag       reflect.StructTag
	index     []int
}

// ArgsOf returns the arguments of a request type, including those of embedded structs.
func ArgsOf(t reflect.Type, index []int) (list []Arg) {
	for i := range t.NumField() {
		f, at := t.Field(i), append(slices.Clone(index), i)
		grammar := f.Tag.Get("words")
		if grammar == "" {
			if f.Anonymous {
				list = append(list, ArgsOf(f.Type, at)...)
			}
			continue
		}
		a := Arg{Grammar: grammar, Name: f.Tag.Get("json"), Doc: f.Tag.Get("doc"), Type: f.Type, Tag: f.Tag, index: at}
		if word, _, _ := strings.Cut(strings.Trim(grammar, "[]|"), " "); word == strings.ToUpper(word) {
			a.Keyword = word
		}
		list = append(list, a)
	}
	return list
}

// Field returns the argument in a request, to be set.
func (a *Arg) Field(request reflect.Value) reflect.Value { return request.FieldByIndex(a.index) }

// Read parses the argument into a request.
func (a *Arg) Read(request reflect.Value, words []string) error {
	n, err := parseArg(a.Field(request), words)
	if err == nil && n < len(words) {
		return BadArg("unexpected %s", Quote(words[n]))
	}
	return err
}

// Required reports whether the argument is mandatory.
func (a *Arg) Required() bool { return a.Keyword == "" && !a.optional() }

// optional reports whether the argument is in brackets, alone or together with a neighbor.
func (a *Arg) optional() bool {
	return a.Grammar[0] == '[' && strings.HasSuffix(a.Grammar, "]") || strings.Count(a.Grammar, "[") != strings.Count(a.Grammar, "]")
}

// multiArg and singleArg are field types that parse themselves. ParseArgs returns the number consumed.
type (
	multiArg interface {
		ParseArgs(words []string) (int, error)
		FormatArgs() []string
	}
	singleArg interface{ ParseArg(word string) error }
)

// parseArg sets v and returns the number of arguments consumed: at least one, except for a bool.
func parseArg(v reflect.Value, words []string) (int, error) {
	switch to := v.Addr().Interface().(type) {
	case multiArg:
		return to.ParseArgs(words)
	case singleArg:
		return 1, to.ParseArg(words[0])
	}
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(true)
		return 0, nil
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return parseArg(v.Elem(), words)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), len(words), len(words)))
		for i := range words {
			if _, err := parseArg(v.Index(i), words[i:]); err != nil {
				return 0, err
			}
		}
		return len(words), nil
	}
	v.SetString(words[0])
	return 1, nil
}

// formatArg formats and validates v.
func formatArg(v reflect.Value) (words []string, err error) {
	if v.Kind() == reflect.Pointer {
		v = v.Elem()
	}
	into := reflect.New(v.Type())
	into.Elem().Set(v)
	switch from := into.Interface().(type) {
	case multiArg:
		words = from.FormatArgs()
		_, err := reflect.New(v.Type()).Interface().(multiArg).ParseArgs(words)
		return words, err
	case singleArg:
		word := fmt.Sprint(v.Interface())
		return []string{word}, from.ParseArg(word)
	}
	switch v.Kind() {
	case reflect.Bool:
		return nil, nil
	case reflect.Slice:
		for i := range v.Len() {
			own, err := formatArg(v.Index(i))
			if err != nil {
				return nil, err
			}
			words = append(words, own...)
		}
		return words, nil
	}
	return []string{v.String()}, nil
}

// Argument types with validation.
type (
	SlotID  int
	GroupID int
	JobID   uint64
	// Addr is the host:port of a redis-server.
	Addr string
	// Count is a positive integer.
	Count int
	// Keys is a number of keys, and Bytes a size, which may be written as in the settings.
	Keys  int64
	Bytes int64
	// Seconds is a duration of up to one day.
	Seconds float64
)

func (s *SlotID) ParseArg(word string) error {
	n, err := strconv.Atoi(word)
	if err != nil {
		return BadArg("slot %s is not a number", Quote(word))
	}
	if n < 0 || n >= topology.SlotCount {
		return BadArg("slot %d is out of range, slots are 0 to %d", n, topology.SlotCount-1)
	}
	*s = SlotID(n)
	return nil
}

func (g *GroupID) ParseArg(word string) error {
	n, err := strconv.Atoi(word)
	if err != nil {
		return BadArg("group %s is not a number", Quote(word))
	}
	if n < 1 || n > topology.MaxGroupID {
		return BadArg("group %d is out of range, groups are 1 to %d", n, topology.MaxGroupID)
	}
	*g = GroupID(n)
	return nil
}

func (j *JobID) ParseArg(word string) error {
	id, err := strconv.ParseUint(word, 10, 64)
	if err != nil {
		return BadArg("job %s is not a number", Quote(word))
	}
	*j = JobID(id)
	return nil
}

func (a *Addr) ParseArg(word string) error {
	*a = Addr(word)
	return topology.CheckAddr(word)
}

func (c *Count) ParseArg(word string) error {
	n, err := strconv.Atoi(word)
	if err != nil || n < 1 {
		return BadArg("%s is not a positive integer", Quote(word))
	}
	*c = Count(n)
	return nil
}

func (k *Keys) ParseArg(word string) error {
	n, err := strconv.ParseInt(word, 10, 64)
	if err != nil || n < 0 {
		return BadArg("%s is not a number of keys", Quote(word))
	}
	*k = Keys(n)
	return nil
}

func (b *Bytes) ParseArg(word string) error {
	n, ok := topology.ParseBytes(word)
	if !ok {
		return BadArg("%s is not a size, such as 2mb", Quote(word))
	}
	*b = Bytes(n)
	return nil
}

func (s *Seconds) ParseArg(word string) error {
	const day = 24 * 60 * 60
	n, err := strconv.ParseFloat(word, 64)
	if err != nil || !(n >= 0 && n <= day) {
		return BadArg("%s is not a number of seconds up to %d", Quote(word), day)
	}
	*s = Seconds(n)
	return nil
}
