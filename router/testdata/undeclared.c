/* A module whose commands declare only their first key, as RedisBloom's CMS.MERGE does. Each returns the total length
 * of the strings that its other arguments name, except JSON.MGET, which returns the length of each. */
#include <stddef.h>

static void (*SetModuleAttribs)(void *, const char *, int, int);
static int (*CreateCommand)(void *, const char *, void *, const char *, int, int, int);
static void *(*OpenKey)(void *, void *, int);
static void (*CloseKey)(void *);
static size_t (*ValueLength)(void *);
static int (*ReplyWithLongLong)(void *, long long);
static int (*ReplyWithArray)(void *, long);

static int lengths(void *ctx, void **argv, int argc) {
	long long total = 0;
	for (int i = 2; i < argc; i++) {
		void *key = OpenKey(ctx, argv[i], 1);
		total += ValueLength(key);
		CloseKey(key);
	}
	return ReplyWithLongLong(ctx, total);
}

static int each(void *ctx, void **argv, int argc) {
	ReplyWithArray(ctx, argc - 2);
	for (int i = 1; i < argc - 1; i++) {
		void *key = OpenKey(ctx, argv[i], 1);
		ReplyWithLongLong(ctx, ValueLength(key));
		CloseKey(key);
	}
	return 0;
}

int RedisModule_OnLoad(void *ctx) {
	int (*get)(const char *, void *) = *(void **)ctx;
#define LOAD(name) get("RedisModule_" #name, &name)
	LOAD(SetModuleAttribs), LOAD(CreateCommand), LOAD(OpenKey), LOAD(CloseKey), LOAD(ValueLength), LOAD(ReplyWithLongLong), LOAD(ReplyWithArray);
	SetModuleAttribs(ctx, "undeclared", 1, 1);
	return CreateCommand(ctx, "cms.merge", lengths, "write", 1, 1, 1) || CreateCommand(ctx, "json.mget", each, "readonly", 1, 1, 1) ||
	       CreateCommand(ctx, "other.merge", lengths, "write", 1, 1, 1);
}
