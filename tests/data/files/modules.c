/* Loads the modules m0 to m39 as an interpreter with an idle thread would. Each has a text file and a
 * library. `getppid` marks the start and the end in the log. */
#include "../guests/t.h"
#include <dlfcn.h>
#include <pthread.h>
#include <semaphore.h>

enum { MODULES = 40 };
static sem_t started, never;
static char directory[4096];

static void *idle(void *unused) { return sem_post(&started), sem_wait(&never), unused; }

static const char *name(int n, const char *suffix) {
    static char text[4200];
    return sprintf(text, "%s/m%d.%s", directory, n, suffix), text;
}

int main(void) {
    int (*functions[MODULES])(void), node = open("/proc/self/whereami", 0);
    pthread_t thread;
    CHECK(getcwd(directory, sizeof directory) && !sem_init(&started, 0, 0) && !sem_init(&never, 0, 0));
    CHECK(!pthread_create(&thread, NULL, idle, NULL) && !sem_wait(&started));
    for (int n = 0; n < 16; n++)
        access(".", F_OK);
    getppid();
    for (int n = 0; n < MODULES; n++) {
        char text[16] = "";
        int fd = open(name(n, "txt"), O_RDONLY);
        CHECK(read(fd, text, sizeof text - 1) > 0 && atoi(text) == n && !close(fd));
        void *library = dlopen(name(n, "so"), RTLD_NOW);
        functions[n] = library ? dlsym(library, "next") : NULL;
        printf("%d", functions[n] ? functions[n]() : 0);
    }
    getppid();
    /* Home must have the same mappings. */
    CHECK(node < 0 || (open("/proc/self/whereami", 0) == 2 && !open("/proc/self/migrate", O_WRONLY | O_CREAT, 0)));
    for (int n = 0; n < MODULES; n++)
        printf("%d", functions[n] ? functions[n]() : 0);
    return 0;
}
