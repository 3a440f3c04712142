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
	// Grammar is the argument's syntax in CODIS.HELP, such as "gid", "[FORCE]" or "[KEYS n]". Keyword is an option's keyword, and
	// is empty for positional arguments.
	Grammar, Keyword string
	// Name is the argument's name in the HTTP API, and Doc is its description.
	Name, Doc string
	Type      reflect.Type
	Tag       reflect.StructTag
	index     []int
}

// ArgsOf returns the arguments of a request type, including those of embedded structs.
func ArgsOf(t reflect.Type, index []int) (list []Arg) {
	for i := range t.NumField() {
		f, at := t.Field(i), append(slices.Clone(index), i)
		grammar := f.Tag.Get("syntax")
		if grammar == "" {
			if f.Anonymous {
				list = append(list, ArgsOf(f.Type, at)...)
			}
			continue
		}
		a := Arg{Grammar: grammar, Name: f.Tag.Get("json"), Doc: f.Tag.Get("doc"), Type: f.Type, Tag: f.Tag, index: at}
		if first, _, _ := strings.Cut(strings.Trim(grammar, "[]|"), " "); first == strings.ToUpper(first) {
			a.Keyword = first
		}
		list = append(list, a)
	}
	return list
}

// Field returns the request's field for this argument.
func (a *Arg) Field(request reflect.Value) reflect.Value { return request.FieldByIndex(a.index) }

// Read parses the argument into a request.
func (a *Arg) Read(request reflect.Value, args []string) error {
	n, err := parseArg(a.Field(request), args)
	if err == nil && n < len(args) {
		return BadArg("unexpected %s", Quote(args[n]))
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
		ParseArgs(args []string) (int, error)
		FormatArgs() []string
	}
	singleArg interface{ ParseArg(arg string) error }
)

// parseArg sets v and returns the number of arguments consumed: at least one, except for a bool.
func parseArg(v reflect.Value, args []string) (int, error) {
	switch to := v.Addr().Interface().(type) {
	case multiArg:
		return to.ParseArgs(args)
	case singleArg:
		return 1, to.ParseArg(args[0])
	}
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(true)
		return 0, nil
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return parseArg(v.Elem(), args)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), len(args), len(args)))
		for i := range args {
			if _, err := parseArg(v.Index(i), args[i:]); err != nil {
				return 0, err
			}
		}
		return len(args), nil
	}
	v.SetString(args[0])
	return 1, nil
}

// formatArg formats and validates v.
func formatArg(v reflect.Value) (args []string, err error) {
	if v.Kind() == reflect.Pointer {
		v = v.Elem()
	}
	into := reflect.New(v.Type())
	into.Elem().Set(v)
	switch from := into.Interface().(type) {
	case multiArg:
		args = from.FormatArgs()
		_, err := reflect.New(v.Type()).Interface().(multiArg).ParseArgs(args)
		return args, err
	case singleArg:
		arg := fmt.Sprint(v.Interface())
		return []string{arg}, from.ParseArg(arg)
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
			args = append(args, own...)
		}
		return args, nil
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

func (s *SlotID) ParseArg(arg string) error {
	n, err := strconv.Atoi(arg)
	if err != nil {
		return BadArg("slot %s is not a number", Quote(arg))
	}
	if n < 0 || n >= topology.SlotCount {
		return BadArg("slot %d is out of range, slots are 0 to %d", n, topology.SlotCount-1)
	}
	*s = SlotID(n)
	return nil
}

func (g *GroupID) ParseArg(arg string) error {
	n, err := strconv.Atoi(arg)
	if err != nil {
		return BadArg("group %s is not a number", Quote(arg))
	}
	if n < 1 || n > topology.MaxGroupID {
		return BadArg("group %d is out of range, groups are 1 to %d", n, topology.MaxGroupID)
	}
	*g = GroupID(n)
	return nil
}

func (j *JobID) ParseArg(arg string) error {
	id, err := strconv.ParseUint(arg, 10, 64)
	if err != nil {
		return BadArg("job %s is not a number", Quote(arg))
	}
	*j = JobID(id)
	return nil
}

func (a *Addr) ParseArg(arg string) error {
	*a = Addr(arg)
	return topology.CheckAddr(arg)
}

func (c *Count) ParseArg(arg string) error {
	n, err := strconv.Atoi(arg)
	if err != nil || n < 1 {
		return BadArg("%s is not a positive integer", Quote(arg))
	}
	*c = Count(n)
	return nil
}

func (k *Keys) ParseArg(arg string) error {
	n, err := strconv.ParseInt(arg, 10, 64)
	if err != nil || n < 0 {
		return BadArg("%s is not a number of keys", Quote(arg))
	}
	*k = Keys(n)
	return nil
}

func (b *Bytes) ParseArg(arg string) error {
	n, ok := topology.ParseBytes(topology.NormalSize(arg))
	if !ok {
		return BadArg("%s is not a size, %s", Quote(arg), topology.SizeUnits)
	}
	*b = Bytes(n)
	return nil
}

func (s *Seconds) ParseArg(arg string) error {
	const day = 24 * 60 * 60
	n, err := strconv.ParseFloat(arg, 64)
	if err != nil || !(n >= 0 && n <= day) {
		return BadArg("%s is not a number of seconds up to %d", Quote(arg), day)
	}
	*s = Seconds(n)
	return nil
}
