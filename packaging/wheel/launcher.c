/* Executes the mos in its own directory, which selects the command by argv[0]. A wheel cannot
 * contain symbolic links, and a script's interpreter would change the environment. */
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

int main(int argc, char **argv) {
    char path[PATH_MAX + sizeof "mos"] = "";
    if (argc < 1 || readlink("/proc/self/exe", path, PATH_MAX) < 0) {
        perror("mos: /proc/self/exe");
        return 127;
    }
    strcpy(strrchr(path, '/') + 1, "mos");
    execv(path, argv);
    perror(path);
    return 127;
}
