# Each of 16 tasks belongs to one of the stages that gates.py describes.
task <- function(number) {
    stage <- number %/% 4
    while (stage > 0 && !file.exists(paste0("open.", stage))) {
        file.create(paste0("reached.", stage))
        sum(rnorm(3e6))
    }
    set.seed(number)
    mean(rnorm(1e6))
}
print(unlist(parallel::mclapply(0:15, task)))
