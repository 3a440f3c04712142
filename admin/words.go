package admin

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
	// the first word of an option; other arguments are told by their place.
	Grammar, Keyword string
	// Name is its name in HTTP, and Doc says what it means.
	Name, Doc string
	Type      reflect.Type
	// Tag has what the type does not say.
	Tag   reflect.StructTag
	index []int
}

// argsOf returns the arguments of a request. Those of embedded structs are among them.
func argsOf(t reflect.Type, index []int) (list []Arg) {
	for i := range t.NumField() {
		f, at := t.Field(i), append(slices.Clone(index), i)
		grammar := f.Tag.Get("words")
		if grammar == "" {
			if f.Anonymous {
				list = append(list, argsOf(f.Type, at)...)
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

// Read sets the argument in a request to what words say.
func (a *Arg) Read(request reflect.Value, words []string) error {
	n, err := readWords(a.Field(request), words)
	if err == nil && n < len(words) {
		return badArg("unexpected %s", quote(words[n]))
	}
	return err
}

// Required says whether a request can't do without it.
func (a *Arg) Required() bool { return a.Keyword == "" && !a.optional() }

// optional says whether a command may leave it out: its brackets hold all of it, or also
// the next argument.
func (a *Arg) optional() bool {
	return a.Grammar[0] == '[' && strings.HasSuffix(a.Grammar, "]") || strings.Count(a.Grammar, "[") != strings.Count(a.Grammar, "]")
}

// several is an argument of several words: take returns how many of them are its own.
// checked is one that not every word can be.
type (
	several interface {
		take(words []string) (int, error)
		words() []string
	}
	checked interface{ set(word string) error }
)

// readWords sets an argument, and returns how many words it took. There is at least one,
// except for a bool.
func readWords(v reflect.Value, words []string) (int, error) {
	switch to := v.Addr().Interface().(type) {
	case several:
		return to.take(words)
	case checked:
		return 1, to.set(words[0])
	}
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(true)
		return 0, nil
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return readWords(v.Elem(), words)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), len(words), len(words)))
		for i := range words {
			if _, err := readWords(v.Index(i), words[i:]); err != nil {
				return 0, err
			}
		}
		return len(words), nil
	}
	v.SetString(words[0])
	return 1, nil
}

// wordsOf returns the words of an argument, and checks them.
func wordsOf(v reflect.Value) (words []string, err error) {
	if v.Kind() == reflect.Pointer {
		v = v.Elem()
	}
	into := reflect.New(v.Type())
	into.Elem().Set(v)
	switch from := into.Interface().(type) {
	case several:
		words = from.words()
		_, err := reflect.New(v.Type()).Interface().(several).take(words)
		return words, err
	case checked:
		word := fmt.Sprint(v.Interface())
		return []string{word}, from.set(word)
	}
	switch v.Kind() {
	case reflect.Bool:
		return nil, nil
	case reflect.Slice:
		for i := range v.Len() {
			own, err := wordsOf(v.Index(i))
			if err != nil {
				return nil, err
			}
			words = append(words, own...)
		}
		return words, nil
	}
	return []string{v.String()}, nil
}

// The types of arguments that not every word can be.
type (
	// SlotID is a slot, and GroupID a group.
	SlotID  int
	GroupID int
	// JobID is a job.
	JobID uint64
	// Addr is the host:port of a redis-server.
	Addr string
	// Count is a number above 0.
	Count int
	// Keys is a number of keys, and Bytes a size, which may be written as in the settings.
	Keys  int64
	Bytes int64
	// Seconds is a time of a day at most.
	Seconds float64
)

func (s *SlotID) set(word string) error {
	n, err := strconv.Atoi(word)
	if err != nil {
		return badArg("slot %s is not a number", quote(word))
	}
	if n < 0 || n >= topology.SlotCount {
		return badArg("slot %d is out of range, slots are 0 to %d", n, topology.SlotCount-1)
	}
	*s = SlotID(n)
	return nil
}

func (g *GroupID) set(word string) error {
	n, err := strconv.Atoi(word)
	if err != nil {
		return badArg("group %s is not a number", quote(word))
	}
	if n < 1 || n > topology.MaxGroupID {
		return badArg("group %d is out of range, groups are 1 to %d", n, topology.MaxGroupID)
	}
	*g = GroupID(n)
	return nil
}

func (j *JobID) set(word string) error {
	id, err := strconv.ParseUint(word, 10, 64)
	if err != nil {
		return badArg("job %s is not a number", quote(word))
	}
	*j = JobID(id)
	return nil
}

func (a *Addr) set(word string) error {
	*a = Addr(word)
	return topology.CheckAddr(word)
}

func (c *Count) set(word string) error {
	n, err := strconv.Atoi(word)
	if err != nil || n < 1 {
		return badArg("%s is not a positive integer", quote(word))
	}
	*c = Count(n)
	return nil
}

func (k *Keys) set(word string) error {
	n, err := strconv.ParseInt(word, 10, 64)
	if err != nil || n < 0 {
		return badArg("%s is not a number of keys", quote(word))
	}
	*k = Keys(n)
	return nil
}

func (b *Bytes) set(word string) error {
	n, ok := topology.ParseBytes(word)
	if !ok {
		return badArg("%s is not a size, such as 2mb", quote(word))
	}
	*b = Bytes(n)
	return nil
}

func (s *Seconds) set(word string) error {
	const day = 24 * 60 * 60
	n, err := strconv.ParseFloat(word, 64)
	if err != nil || !(n >= 0 && n <= day) {
		return badArg("%s is not a number of seconds up to %d", quote(word), day)
	}
	*s = Seconds(n)
	return nil
}

// checkRange refuses a range of slots whose end comes first.
func checkRange(start, end SlotID) error {
	if start > end {
		return badArg("the range %d to %d is reversed: give the lower slot first", start, end)
	}
	return nil
}

// maxQuoted bounds how much of a bad argument an error repeats.
const maxQuoted = 64

// quote shows an argument in an error: printable, and cut when long.
func quote(word string) string {
	if len(word) > maxQuoted {
		return strconv.Quote(word[:maxQuoted]) + "..."
	}
	return strconv.Quote(word)
}

// shown is quote in Redis's own form, without the quotes.
func shown(word string) string { return strings.ReplaceAll(quote(word), `"`, "") }
